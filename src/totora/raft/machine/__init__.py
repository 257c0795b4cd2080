"""What a node needs for any state machine. Nothing here knows replicated objects."""
