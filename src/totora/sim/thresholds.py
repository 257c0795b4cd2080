"""`SmallThresholds`: settings whose internal size limits are so small that short runs cross them."""

import random
from dataclasses import dataclass
from functools import lru_cache
from typing import Final

from ..config import Settings
from .env.sampling import pick

COUNTS: Final = (1, 3, 16)
SIZES_BYTES: Final = (256, 1 << 10, 4 << 10)
"""The small values for limits in bytes. A limit whose default is not above all of them gets one of `COUNTS`."""


@dataclass(frozen=True, slots=True, kw_only=True)
class SmallThresholds(Settings):
    """Settings with limits that `seed` chooses. Each limit keeps its default in one run of four."""

    seed: int

    def threshold(self, default: int) -> int:
        return _choose(self.seed, default)


@lru_cache(maxsize=64)
def _choose(seed: int, default: int) -> int:
    choices = (default, *(SIZES_BYTES if default > SIZES_BYTES[-1] else COUNTS))
    return min(default, pick(random.Random(seed + default), choices))
