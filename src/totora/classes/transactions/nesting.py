"""Limits the nesting depth of values (`schema.depth`) while an entry is executed, depending on its feature level."""

from __future__ import annotations

from ...errors import InvalidRequest
from ...rules import Rule
from ...schema.depth import TOO_DEEP, is_too_deep
from .group import Group
from .running import running_here


def require_depth(group: Group | None, what: str, data: bytes, depth_max: int) -> None:
    """Refuse too deeply nested data with InvalidRequest, unless the entry's feature level predates that limit.

    `group` is None in a unit test.
    """
    if is_too_deep(data, depth_max):
        running = running_here()
        if running is None or running.rules >= Rule.DEPTH_LIMIT:
            raise refusal(group, what)


def refusal(group: Group | None, what: str) -> InvalidRequest:
    """Build the error for data that is nested too deeply, and make the log require the feature level of that limit.

    Earlier releases would accept the data, so they must not replay this entry.
    """
    if group is not None:
        group.depend_on(Rule.DEPTH_LIMIT)
    return InvalidRequest(f"{what} {TOO_DEEP}")
