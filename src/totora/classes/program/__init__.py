"""All objects of one release together: their calls, their catalog, and the version in force."""
