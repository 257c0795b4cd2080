"""Makes each way to read or assign an attribute of a transactional object use its row: `Column` and `InstanceDict`."""

from collections.abc import Callable, Iterator, Mapping, MutableMapping
from typing import Any, Final, Self

from ...rules import Rule
from ...state.machine.members import NO_DEFAULT, StandIn
from ..store.database import ONLY_KEY
from ..transactions.running import follows
from ..transactions.transaction import current
from .replicated import Replicated
from .tables.store import STORES, stores_of

dict_of: Final[Callable[[object], dict[str, Any]]] = vars(Replicated)["__dict__"].__get__
"""Returns the real `__dict__` of an object. For a transactional one, `vars` gives an `InstanceDict` instead."""


class Column(StandIn):
    """The descriptor that reads and writes the row of an attribute that is not a table.

    It takes the place of the initial value in the class, and still returns that value when it is read on the class. The
    object's `__dict__` has the attribute only before its row exists, or if a command has put it there at an earlier
    feature level.
    """

    def __init__(self, kind: type, name: str) -> None:
        self._kind = kind
        self._name = name
        self.declared = vars(kind).get(name, NO_DEFAULT)

    def __get__(self, replica: object, kind: type) -> Any:
        if replica is not None:
            members = dict_of(replica)
            name = self._name
            store = members[STORES].get(name) if STORES in members else None
            if name in members and (store is None or not follows(Rule.OWN_VIEWS)):
                return members[name]
            if store is not None:
                return store.draft().get(ONLY_KEY)
        if self.declared is NO_DEFAULT:
            return getattr(super(self._kind, kind), self._name)
        return self.declared

    def __set__(self, replica: object, value: object) -> None:
        store = stores_of(replica).get(self._name)
        if store is None or not follows(Rule.OWN_VIEWS):
            dict_of(replica)[self._name] = value
        else:
            store.put(ONLY_KEY, value)


class InstanceDict(MutableMapping[str, Any]):
    """The mapping that `vars(replica)` returns for a transactional object. Changing an item changes the attribute.

    Within a call, it also lists the attributes that are stored as single rows.

    assign, delete: the functions that change an attribute, or refuse to.
    """

    def __init__(
        self, replica: object, assign: Callable[[str, Any], None], delete: Callable[[str], None]
    ) -> None:
        self._members: Final = dict_of(replica)
        stores = stores_of(replica).items() if current() is not None else ()
        self._columns: Final = {name: each for name, each in stores if each.keys is None}
        self._assign = assign
        self._delete = delete

    def __getitem__(self, name: str) -> Any:
        return self._columns[name].get(ONLY_KEY) if name in self._columns else self._members[name]

    def __setitem__(self, name: str, value: Any) -> None:
        self._assign(name, value)

    def __delitem__(self, name: str) -> None:
        if name not in self:
            raise KeyError(name)
        self._delete(name)

    def __contains__(self, name: object) -> bool:
        return name in self._columns or name in self._members

    def __iter__(self) -> Iterator[str]:
        return iter(self._members | self._columns)

    def __len__(self) -> int:
        return len(self._members | self._columns)

    def __or__(self, other: Mapping[str, Any]) -> dict[str, Any]:
        return {**self, **other}

    def __ior__(self, other: Mapping[str, Any]) -> Self:
        self.update(other)
        return self

    def __repr__(self) -> str:
        return repr(self.copy())

    def copy(self) -> dict[str, Any]:
        return dict(self)
