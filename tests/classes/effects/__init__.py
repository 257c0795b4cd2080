"""Commands that the leader alone executes."""
