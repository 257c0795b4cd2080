"""The same values through every entrance, to every kind of state."""
