"""`Service`: a client that connects at its first call.

- `plugin`: what a `Service` needs of a `Plugin`, beyond what its client does.
- `service`: replicated objects that connect to their cluster at the first call.
"""
