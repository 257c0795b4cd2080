"""The state of transactional objects: rows of encoded values, and `Table`, through which commands and queries use them."""
