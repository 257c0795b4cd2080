"""Re-exports `BytesIO`, the only part of `io` that state machines may use.

Unlike a bytearray, it becomes bytes without a copy.
"""

from io import BytesIO

__all__ = ["BytesIO"]
