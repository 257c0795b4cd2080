"""The loads of the benchmark `log_uses`, by which its report also finds their results."""

from typing import Final

from bench.harness.loads import Load

__all__ = ["APPEND", "APPLY", "ASYNC_FOR", "FOR", "ONE_WATCH", "QUERY", "WATCHES"]

APPEND: Final = Load("node", 16, 1024)
APPLY: Final = Load("machine", 16, 1024)
QUERY: Final = Load("machine reads", 16, 1024)
ASYNC_FOR: Final = Load("async for", 16, 1)
FOR: Final = Load("for", 16, 1)
ONE_WATCH: Final = Load("watches", 16, 1, watches=1)
WATCHES: Final = Load("watches", 16, 1, watches=1_000)
