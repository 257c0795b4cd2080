"""The jobs, and the sizes of their inputs."""

from typing import Final

SIZES: Final = {
    "add_all": (10, 5_000),
    "orders": (1, 50),
    "returning": (10, 20_000),
    "bulk_create": (10, 10_000),
    "bulk_update": (10, 1_000),
    "in": (100, 10_000),
    "executemany": (10, 20_000),
    "select": (100, 50_000),
    "script": (10, 5_000),
}
"""The small and the large input of each job. Each counts rows, except that an order also has its lines."""

LINES: Final = 10
"""The lines of one order."""
