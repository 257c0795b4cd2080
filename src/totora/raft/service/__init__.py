"""`Service`: a client that connects at its first call."""
