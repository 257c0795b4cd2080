"""The seeded bugs, one module for each area."""
