"""`Column`: makes an attribute of a transactional object that is no table read its row."""

from __future__ import annotations

from typing import Any, Final

from .store import ONLY_KEY, stores_of

_NO_DEFAULT: Final = object()


class Column:
    """The descriptor that replaces the initial value in a class. The class itself still gives that value."""

    def __init__(self, kind: type, name: str) -> None:
        self._kind, self._name = kind, name
        self.declared: Final = vars(kind).get(name, _NO_DEFAULT)

    def __get__(self, replica: object, kind: type) -> Any:
        if replica is not None and (store := stores_of(replica).get(self._name)) is not None:
            return store.get(ONLY_KEY)
        if self.declared is _NO_DEFAULT:
            return getattr(super(self._kind, kind), self._name)
        return self.declared


def declared_members(kind: type) -> dict[str, Any]:
    """The members of a class as its author wrote them, whether or not it has got its columns yet."""
    members = {name: each.declared if type(each) is Column else each for name, each in vars(kind).items()}
    return {name: each for name, each in members.items() if each is not _NO_DEFAULT}
