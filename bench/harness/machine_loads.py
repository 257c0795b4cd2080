"""The loads of the benchmark `machines`, by which its report also finds their results."""

from typing import Final

from bench.harness.loads import Load

__all__ = ["COUNT", "MANY", "RECORD", "SINGLE_RECORD"]

COUNT: Final = Load("counter", 16, 1024)
SINGLE_RECORD: Final = Load("stock", 16, 1)
RECORD: Final = Load("stock", 16, 1024)
MANY: Final = Load("stock", 16, 64, operations=100)
