"""Collects metrics about the user's calls, tables and queues.

- `application`: what a node measures about the objects of the user.
- `taken_times`: since when this node has seen that workers have their jobs.
- `waiting_times`: since when this node has seen the items of a `Backlog`.
"""
