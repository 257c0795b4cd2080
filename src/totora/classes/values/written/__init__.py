"""What "stored as written" means for the rows, jobs, events and timers of transactional commands."""
