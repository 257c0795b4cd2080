"""The result file, and the tables of the documentation that are generated from it."""
