"""The members of the union that `apply` returns, and the results that two releases can compare although it has changed.

A release may change `Total | int` to `Total | int | None`, or add a field to `Total`. A result of a member that only
one release has may then differ although the states are equal. All other results stay comparable.

A node cannot tell that from its own result alone, because the leader may have returned `None` where this node returns
-1. So the leader logs, for each member, a checksum of the positions at which it has returned that member (`returned`).
If both releases have returned their unshared members at the same positions, or never, the results at all other
positions are compared (`uncomparable`).
"""

import re
from collections.abc import Mapping, Sequence
from enum import Enum
from types import NoneType
from typing import Any, Final, Literal, NamedTuple, get_args, is_typeddict

from ...errors import RaftError
from ...schema.annotations import members_of
from ...schema.type_info import format_type
from .checksums import fingerprint, hides_fields

UNKNOWN: Final = -1
"""Stands for the member of a result whose class fits no member, or several. No two releases share it."""

MEMBERS_MAX: Final = 250
"""A larger union is compared only as a whole, because each result is marked with its member in one byte."""

HIDDEN_FIELDS: Final = (
    "apply of a stored machine returns a type such as dict, which can get a field without a change of its "
    "annotation"
)
"""The reason for `with_hidden_fields`, as messages give it."""

NEW_STRUCT: Final = (
    "let only a new command return the new data, in a new struct. Beside a dataclass or a struct without a tag, declare "
    "that struct with tag=True, array_like=True"
)
"""The advice for a release that needs another result. A union can have only one untagged record that is encoded as a map."""

_PRIME: Final = 4_294_967_291
"""The modulus of the checksums of positions. The checksums of two members add up to that of both together."""

_MODULE: Final = re.compile(r"(?:[\w<>]+\.)+(?=\w)")
_ARRAYS: Final = (list, tuple, set, frozenset)
_WITHOUT_FIELDS: Final = (RaftError, NoneType, int, float, str, Enum)


class ResultMember(NamedTuple):
    """A member of the union that `apply` returns, or its whole annotation if that is no union.

    fingerprint: changes if results of this member get another encoding.
    kind: its class, without type arguments.
    """

    fingerprint: int
    hint: Any
    kind: Any

    @property
    def name(self) -> str:
        """The annotation without the names of modules, such as "list[Job]"."""
        return "None" if self.hint is NoneType else _MODULE.sub("", format_type(self.hint))

    def fits(self, kind: type) -> bool:
        """Whether a result of this class may be meant as this member, such as a `list` for a `Sequence`."""
        if self.kind is Literal:
            return kind in map(type, get_args(self.hint))
        if self.kind is float:
            return issubclass(kind, int | float)
        if self.kind in _ARRAYS:
            return issubclass(kind, _ARRAYS)
        try:
            return self.kind is Any or issubclass(kind, dict if is_typeddict(self.kind) else self.kind)
        except TypeError:  # The member is no class, or a protocol that cannot be checked.
            return True


def result_members(result: Any) -> tuple[ResultMember, ...]:
    """Return the members of the annotation of a result, or none if they cannot be told apart."""
    try:
        members = list(members_of(NoneType if result is None else result))
    except (
        Exception
    ):  # An alias is evaluated only now, and may use a name that exists only for type checkers.
        return ()
    if len(members) > MEMBERS_MAX:
        return ()
    return tuple(ResultMember(fingerprint(each.hint), each.hint, each.kind) for each in members)


def member_for(members: Sequence[ResultMember], kind: type) -> ResultMember | None:
    """Return the member to which results of this class belong, or None if the class does not show that."""
    fitting = [each for each in members if each.kind is kind] or [each for each in members if each.fits(kind)]
    return fitting[0] if len({each.fingerprint for each in fitting}) == 1 else None


def returned(members: Sequence[ResultMember], kinds: Sequence[type]) -> dict[int, int]:
    """Return a checksum of the positions of each member among results of these classes, by its fingerprint.

    The checksum is 0 for a member that was not returned. An error belongs to no member.
    """
    fingerprints = _fingerprints(members, kinds)
    marks = {each: mark for mark, each in enumerate({None, *fingerprints.values()})}
    mark_of = {kind: marks[each] for kind, each in fingerprints.items()}
    marked = bytes(map(mark_of.__getitem__, kinds))
    positions = {each.fingerprint: 0 for each in members}
    for each in sorted(each for each in marks if each is not None):
        is_member = (bytes(marks[each]) + b"\1").ljust(256, b"\0")
        positions[each] = _checksum(marked.translate(is_member))
    return positions


def uncomparable(
    members: Sequence[ResultMember], kinds: Sequence[type], theirs: Mapping[int, int], offset: int = 0
) -> bytes:
    """Return 1 for each result that another release may give differently because of its types, and 0 for the others.

    kinds: the classes of this node's results.
    theirs: what `returned` has given in the other release. It is empty if that release does not say.
    offset: the position of this node's first result among those of the other release.
    """
    shared = theirs.keys() & {each.fingerprint for each in members}
    is_unshared = {
        kind: each is not None and each not in shared for kind, each in _fingerprints(members, kinds).items()
    }
    mine = bytes(map(is_unshared.__getitem__, kinds))
    their_positions = sum(positions for each, positions in theirs.items() if each not in shared) % _PRIME
    if members and theirs and their_positions == _checksum(bytes(offset) + mine):
        return mine
    return b"\1" * len(kinds)


def with_hidden_fields(members: Sequence[ResultMember], kinds: Sequence[type]) -> bytes:
    """Return 1 for each result that can get a field without a change of its type, as a `dict` can, and otherwise 0."""

    def may_hide(kind: type) -> bool:
        if issubclass(kind, _WITHOUT_FIELDS):
            return False
        return (member := member_for(members, kind)) is None or hides_fields(member.hint)

    return bytes(map({kind: may_hide(kind) for kind in set(kinds)}.__getitem__, kinds))


def _fingerprints(members: Sequence[ResultMember], kinds: Sequence[type]) -> dict[type, int | None]:
    """Return the fingerprint of the member for each of these classes, or None for an error."""

    def of(kind: type) -> int | None:
        if issubclass(kind, RaftError):
            return None
        return UNKNOWN if (member := member_for(members, kind)) is None else member.fingerprint

    return {kind: of(kind) for kind in set(kinds)}


def _checksum(flags: bytes) -> int:
    return int.from_bytes(flags, "little") % _PRIME
