"""Reports changes of the store to watches, and to calls that wait for a change."""
