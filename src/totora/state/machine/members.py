"""The members of a class as its author wrote them."""

from typing import Any

NO_DEFAULT = sentinel("NO_DEFAULT")


class StandIn:
    """A descriptor that totora has put in place of a member.

    declared: that member, or `NO_DEFAULT`.
    """

    declared: Any


def declared_members(kind: type) -> dict[str, Any]:
    """Return the members of a class as its author wrote them, even if totora has replaced some by a `StandIn`."""
    members = {
        name: each.declared if issubclass(type(each), StandIn) else each for name, each in vars(kind).items()
    }
    return {name: each for name, each in members.items() if each is not NO_DEFAULT}
