"""Counters for web workers in totora, PostgreSQL and Redis: their `servers`, and the `worker` that calls them."""
