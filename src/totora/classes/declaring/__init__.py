"""The base classes of replicated objects, and what their methods use. Only this package reads `__totora__`."""
