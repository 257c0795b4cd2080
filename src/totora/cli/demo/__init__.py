"""`totora demo`."""
