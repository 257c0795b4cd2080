"""What only execution on every node needs: whether commands are deterministic, and keep all their data in the state."""
