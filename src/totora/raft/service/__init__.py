"""`Service`: a client that connects at its first call.

- `service`: replicated objects that connect to their cluster at the first call.
"""
