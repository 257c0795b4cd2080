"""`totora simulate`."""
