"""`Transactional`: replicated objects whose commands take effect completely or not at all (docs/design/transactions.md)."""

from __future__ import annotations

import inspect
from collections import deque
from collections.abc import Callable, Mapping
from functools import cached_property, partial, wraps
from typing import TYPE_CHECKING, Any, ClassVar, Final, TypeVar

from ..core.rules import Rule
from ..errors import ConfigurationError
from ..schema.evolution import require_version
from .encoding.state import Attribute, state_of
from .migrations import migrations_of, table_of
from .own import group_of
from .parameters import own_annotations
from .replicated import Call, Replicated
from .running import running_here
from .tables.attribute import RowAttribute, row_attributes
from .tables.column import Column
from .tables.store import ONLY_KEY, STORES, Store, is_in_use, stores_of
from .tables.table import Table
from .transaction import Transaction, current

R = TypeVar("R")

_NOTHING: Final[Mapping[str, Any]] = {}

_HOOKS: Final = {
    "prepare": "keep an index in another Table",
    "forget": "give the attributes their initial values in the class",
    "pass_time": "use a timer, as in Context(self).after(...)",
    "next_deadline": "use a timer, as in Context(self).after(...)",
    "use_version": "read self.program_version in commands",
}
"""The methods of plain classes that would run outside of a transaction, each with its alternative."""


class Transactional(Replicated):
    """Base class of replicated objects whose commands are transactions::

        class Ledger(Transactional):
            accounts: Table[str, Account]

            @command
            def transfer(self, source: str, target: str, cents: int) -> None:
                self.accounts[source].cents -= cents
                self.accounts[target].cents += cents  # If this raises, nothing has happened.

    A command takes effect completely or not at all, with its timers, events and jobs. A query gets copies, so it cannot change
    the state. If a command calls a query with `.direct`, both use the same records, and a change by the query fails the
    command. A value that would not be read back as it is fails the command that wrote it.

    The state is the set of annotated attributes. It is kept as encoded rows: one for each item of a `Table`, and one for each
    other attribute. A call decodes the rows that it uses, so put whatever grows into a `Table`. Only the fields of a record are
    stored, not other attributes that a command gives it. A list, dictionary or set that is no state needs `Final` or `ClassVar`.

    Only the state and the arguments may decide what a command does: no clock, no random numbers, no order of a set.
    `Context(self)` has a time, IDs and random numbers that are the same on all replicas, and timers.

    If the class derived from `Replicated` before, declare the version of your program that converts it:
    `class Ledger(Transactional, converted=2)`. Until that version is in force, a failed command keeps its changes and a table has
    the order of a dictionary, as on the members with the former class. A node stops if such a member may keep a value that a row
    refuses, so run your tests with the new class first. Afterwards tables are in the order of their keys, and objects inside
    different rows are copies from the start: no command may rely on the former order, or on shared objects.

    `name`, `renamed` and `removed` are as in `Replicated`.
    """

    __totora_attribute__: ClassVar[type[Attribute]] = RowAttribute
    __totora_transactional__ = True

    def __init_subclass__(
        cls,
        *,
        renamed: Mapping[str, str] = _NOTHING,
        removed: Mapping[str, int] = _NOTHING,
        converted: int = 0,
    ) -> None:
        super().__init_subclass__(renamed=renamed, removed=removed)
        if converted:
            require_version(converted, "converted=")
            cls.__totora_converted__ = converted
        for name, remedy in _HOOKS.items():
            if getattr(cls, name) is not getattr(Transactional, name):
                raise ConfigurationError(
                    f"{cls.__name__} is transactional, so it cannot have {name}(): {remedy}"
                )
        members = {name: each for base in reversed(cls.__mro__) for name, each in vars(base).items()}
        for name, member in members.items():
            if isinstance(member, cached_property):
                raise ConfigurationError(
                    f"{cls.__name__}.{name} is a cached_property, which would keep a value of an earlier state or of a "
                    "failed command: use @property"
                )
        if cls.__init__ is not Transactional.__init__:
            setattr(cls, "__init__", _as_transaction(cls.__init__, is_constructor=True))  # noqa: B010
        for name in migrations_of(cls):
            setattr(cls, name, _as_transaction(getattr(cls, name)))

    def forget(self) -> None:
        """Reset the state to its initial value."""
        kind, members = type(self), vars(self)
        attributes = state_of(kind).attributes
        if STORES not in members:
            _add_stores(self, row_attributes(attributes))
        for name, attribute in attributes.items():
            if isinstance(attribute, RowAttribute):
                attribute.reset(stores_of(self)[name])
            else:
                members[name] = attribute.begin()
        follow_conversion(self, self.__totora__.version)
        self.__totora__.waiters.wake()

    def use_version(self, version: int) -> None:
        """Execute the next commands with this version of the program."""
        super().use_version(version)
        follow_conversion(self, version)

    def __getstate__(self) -> dict[str, Any]:
        """Copy and compare the values instead of the rows, whose bytes may differ between equal objects."""
        members = {
            name: each for name, each in vars(self).items() if name != STORES and not isinstance(each, Call)
        }
        return members | {name: _value_of(self, name) for name in stores_of(self)}

    def __setstate__(self, state: dict[str, Any]) -> None:
        vars(self).update(state)
        attributes = row_attributes(state_of(type(self)).attributes)
        _add_stores(self, attributes)
        follow_conversion(self, self.__totora__.version)
        for name, store in stores_of(self).items():
            for key, value in {ONLY_KEY: state[name]}.items() if store.keys is None else state[name].items():
                store.rows.put(key, store.encode(key, value))

    def __totora_direct__(self, name: str, changes: bool, method: Callable[[], R]) -> R:
        outer, running = current(), running_here()
        if changes and (not outer.writes if outer else running is not None and running.moment is None):
            raise ConfigurationError(f"a query cannot change the state, so it cannot call the command {name}")
        if outer is None:
            if changes and running is None and is_in_use(self.__totora__):
                raise ConfigurationError(
                    f"{name}.direct would change only the state in this process: call {name} without .direct"
                )
        elif not changes:
            return outer.ask(name, method) if outer.writes and outer.is_atomic else method()
        elif outer.is_atomic or not is_atomic(self):
            return outer.call(name, method)
        else:
            outer.give_up(_atomic_stores(self))
        # Within a plain command, or one that members still execute as such, this one succeeds or fails by itself.
        return transaction_of(self, changes).run(method)

    if not TYPE_CHECKING:  # Type checkers would accept any name.

        def __setattr__(self, name: str, value: object) -> None:
            store = stores_of(self).get(name)
            if store is None:
                _require_outside_of_calls(self, name)
                _require_declared(type(self), name, value)
                super().__setattr__(name, value)
            elif store.keys is None:
                store.put(ONLY_KEY, value)
            else:
                raise ConfigurationError(
                    f"{type(self).__name__}.{name} is a table, which cannot be replaced: use its clear() and update()"
                )

        def __delattr__(self, name: str) -> None:
            if name in stores_of(self):
                raise ConfigurationError(
                    f"{type(self).__name__}.{name} is part of the state, so it cannot be deleted"
                )
            _require_outside_of_calls(self, name)
            super().__delattr__(name)


def is_atomic(replica: Transactional) -> bool:
    """Whether all members execute the commands of this object as transactions, at the current entry."""
    running = running_here()
    return running is None or (
        running.rules >= Rule.TRANSACTIONS and replica.__totora__.version >= replica.__totora_converted__
    )


def follow_conversion(replica: Replicated, version: int) -> None:
    """Let the tables act as dictionaries if this version of the program is before the conversion of their class."""
    for store in stores_of(replica).values():
        store.act_as_dict(version < replica.__totora_converted__)


def transaction_of(replica: Transactional, writes: bool) -> Transaction:
    """A new transaction for a command or a query of this object."""
    return Transaction(replica.__totora__.group, writes, not writes or is_atomic(replica))


def _atomic_stores(replica: Transactional) -> set[Store]:
    """The stores of the objects in its group whose commands are transactions at the current entry."""
    objects = group_of(replica).objects.values()
    atomic = [each for each in objects if isinstance(each, Transactional) and is_atomic(each)]
    return {store for each in atomic for store in stores_of(each).values()}


def _value_of(replica: Transactional, name: str) -> object:
    value = getattr(replica, name)
    return dict(value.items()) if isinstance(value, Table) else value


def _add_stores(replica: Transactional, attributes: list[RowAttribute]) -> None:
    kind, members = type(replica), vars(replica)
    stores = {each.name: each.new_store(replica.__totora__) for each in attributes}
    for base in kind.__mro__:
        for name, member in vars(base).items():
            _require_declared(kind, name, member)
    for name in migrations_of(kind):
        table = table_of(getattr(kind, name))
        if table is not None and (table not in stores or stores[table].keys is None):
            raise ConfigurationError(
                f"the migration {kind.__name__}.{name} names {table!r}, which is no Table of the class"
            )
    for name, store in stores.items():
        if store.keys is not None:
            members[name] = Table[Any, Any]._of(store)
            continue
        members.pop(name, None)
        if type(vars(kind).get(name)) is not Column:
            setattr(kind, name, Column(kind, name))
    members[STORES] = stores


def _require_outside_of_calls(replica: Transactional, name: str) -> None:
    """Raises ConfigurationError if a command or a query changes an attribute that is not stored."""
    transaction = current()
    if transaction is None or transaction.is_constructor:
        return
    if not inspect.isdatadescriptor(inspect.getattr_static(type(replica), name, None)):
        raise ConfigurationError(
            f"{type(replica).__name__}.{name} is not part of the state, so a restart would lose it: annotate it in the class"
        )


def _require_declared(kind: type, name: str, value: object) -> None:
    """Raises ConfigurationError for a collection without an annotation.

    A transaction cannot see a change of it, and no check of a node would notice that checkpoints lack its data.
    """
    if not isinstance(value, list | dict | set | deque | bytearray) or name.startswith("__"):
        return
    is_annotated = any(name in own_annotations(base) for base in kind.__mro__)
    if not is_annotated and not inspect.isdatadescriptor(inspect.getattr_static(kind, name, None)):
        raise ConfigurationError(
            f"{kind.__name__}.{name} is not annotated, so a restart would lose what commands put into it: annotate it in "
            f"the class to make it part of the state, or write `{name}: Final[{type(value).__name__}]` there if it never changes"
        )


def _as_transaction(function: Callable[..., R], *, is_constructor: bool = False) -> Callable[..., R]:
    """Wrap a method so that its changes in place are stored, although no node has called it."""

    @wraps(function)
    def run(replica: Transactional, /, *args: Any, **kwargs: Any) -> R:
        if current() is not None:
            return function(replica, *args, **kwargs)
        transaction = Transaction(None if is_constructor else replica.__totora__.group)
        transaction.is_constructor = is_constructor
        return transaction.run(partial(function, replica, *args, **kwargs))

    return run
