"""Requests of this process and of clients, on their way to the engine and the state machine."""
