"""Decides whether the changelog has announced the removal of a name."""

from __future__ import annotations

import re

from tests.released.upgrade_steps import required_steps


def is_announced(removed: str, steps: str | None = None) -> bool:
    """Whether "Before you upgrade" names what `missing` has yielded, or this import path.

    A member, a parameter or an option counts only if its class, function or command is named too, because its own name
    may be common.
    """
    codes = re.findall(r"`([^`]+)`", required_steps() if steps is None else steps)
    named = set(re.findall(r"[\w-]+", " ".join(codes)))
    removed = removed.partition(": ")[0].removesuffix(" is required")
    *_, owner, name = re.findall(r"[\w-]+", removed)
    has_owner = owner[0].isupper() or removed.endswith(")") or name.startswith("-")
    return name in named and (owner in named or not has_owner)
