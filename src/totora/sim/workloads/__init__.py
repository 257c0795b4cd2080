"""The operations of simulated clients, and the checks of their results."""
