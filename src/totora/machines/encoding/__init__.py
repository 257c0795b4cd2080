"""The attributes of replicated objects: their types, initial values and encoding."""
