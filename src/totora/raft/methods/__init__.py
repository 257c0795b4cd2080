"""Methods with `@command` and `@query`, whose calls become requests."""
