"""Connects replicated objects to the node or client through which a program calls them.

- `eager`: runs a coroutine up to its first suspension, like an eager task of asyncio.
- `execution`: marks the thread in which a state machine executes something.
- `plugin`: connects replicated objects to a `Node` or `Client`.
- `service`: connects replicated objects to a `Service`.
"""
