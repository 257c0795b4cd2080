"""Applications that share the declaration in `state`. This package is also a Django app."""
