"""`Admission`: a call of another release is converted, sent to a node that understands it, or refused (docs/design/calls.md).

The node that computes the result decides. That is the leader for commands that run once, and otherwise the client's node.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import cached_property, lru_cache, partial
from typing import Final

import msgspec
from msgspec.structs import replace

from ....core.batch import HEADER_BYTES, join_payloads, split_payloads
from ....core.events import Proposed
from ....core.messages import Propose
from ....core.proposals import is_appended
from ....core.version_numbers import program_of
from ....errors import InvalidRequest, RaftError, Unavailable
from ....machines.builtin.dictionary import Dictionary
from ....machines.classes.idempotency import inner_call, with_inner_call
from ....machines.classes.metadata import name_of_call
from ....machines.effects.callers import reset_text
from ....machines.effects.catalog_changes import CatalogChanges
from ....machines.program.program import Program
from ....machines.values.parts import Parts
from ....schema.catalog import VALUE_TYPES_MAX, Catalog, MetType
from ....schema.interface import CallMatch, Interface, owner_of, refused_call
from ....schema.matching import Matching, Mismatch, Purpose, Unconverted
from ....schema.schema import Schema
from ....session.forwarded import check_shape
from ....types import NodeId
from ....wire.handshake import Hello
from ....wire.results import EncodedAnswer, encode_answer, listed
from ..replica.context import Context
from .releases import Releases

INTERFACES_MAX: Final = 64
MATCHES_MAX: Final = 256
"""The sizes of the caches."""

_Route = Callable[[list[NodeId]], bool]
"""Gets the peers that understand a call, and returns whether one of them will serve it."""


class _Write(msgspec.Struct, array_like=True):
    name: str
    key: str


class Admission:
    """Calls from this node's own release pass without being read."""

    def __init__(
        self,
        context: Context,
        program: Program,
        releases: Releases,
        have_same_types: Callable[[], bool | None],
    ) -> None:
        self._context, self._raft, self._program = context, context.raft, program
        self.releases, self.own = releases, releases.own
        self._have_same_types = have_same_types
        self._decoded = lru_cache(INTERFACES_MAX)(Interface.decode)
        self._assumed = lru_cache(INTERFACES_MAX)(self.own.assumed_at)
        self._only = lru_cache(MATCHES_MAX)(Interface.only)
        self._match = lru_cache(MATCHES_MAX)(CallMatch)
        self._matching = lru_cache(MATCHES_MAX)(Matching)
        self._unconverted = lru_cache(MATCHES_MAX)(Unconverted)
        self._value_types: Final = {
            name: deque[Schema](maxlen=VALUE_TYPES_MAX)
            for name, each in self.own.values.items()
            if each.records and isinstance(program.objects.get(name), Dictionary)
        }
        """For each `Dict` of records, the types in the catalog and those of all releases that this node has met."""
        self._catalog: Catalog | None = None
        self._logged: dict[str, list[Schema]] = {}
        """The types of values in that catalog."""
        self._lacks_fields = self._is_undeclared = self._will_declare = False
        self.add_types(self.own.values)

    def add_types(self, values: Mapping[str, Schema]) -> None:
        """Values may have been stored with these types."""
        for name, types in self._value_types.items():
            if name in values and values[name] not in types:
                with suppress(ValueError, LookupError, RecursionError):  # A description may be invalid.
                    self._lacks_fields |= bool(
                        self._matching(self.own.values[name], values[name], Purpose.STORED).lacked
                    )
                    met = MetType(name, values[name].digest, msgspec.msgpack.encode(values[name]))
                    types.append(values[name])
                    if len(self._program.met) < VALUE_TYPES_MAX * len(self._value_types):
                        self._program.met += (met,)

    def interface_of(self, hello: Hello, described: bytes) -> Interface | None:
        """That of a client; None: it has this release, perhaps without some objects. Raises ProtocolError."""
        if not hello.interface:
            return self._assumed(max(hello.commands.versions, default=1) if hello.commands else 1)
        theirs, own = self._decoded(described) if described else self.own, self.own
        self.releases.on_values(theirs.values)
        is_part = theirs.calls.items() <= own.calls.items() and theirs.values.items() <= own.values.items()
        return None if is_part else theirs

    # -- commands

    def from_client(self, message: Propose, caller: Interface | None) -> Propose:
        """The proposal for the leader. Raises Unavailable if the client should use another node."""
        if caller is not None and not self._runs_once:
            body, _ = self._converted(message, caller, bool)
            message = replace(message, body=body)
        return self.for_leader(message, caller)

    def for_leader(self, message: Propose, caller: Interface | None = None) -> Propose:
        """Add the types of the calls, if the leader checks them and has other ones."""
        own, leader = self.own, self._raft.leader_id
        if leader is None or self.releases.digests.get(leader, own.digest) in (0, (caller or own).digest):
            return message
        names = frozenset(_name_of(inner_call(call)) for call in _calls_in(message))
        if not self._runs_once:  # Only the leader knows the latest value of a `Dict`.
            names = frozenset(each for each in names if each.rpartition(".")[0] in self._value_types)
        return replace(message, caller=self._only(caller or own, names).encoded) if names else message

    def admit(self, message: Propose, proposal: Proposed) -> bool:
        """Prepare a proposal at the leader. False: its sender must try again, because another node is about to lead."""
        if (catalog := self._program.database.catalog) is not self._catalog and catalog is not None:
            self._catalog = catalog
            logged = {name: [each.schema for each in one.values] for name, one in catalog.objects.items()}
            is_new = any(each not in logged.get(name, [each]) for name, each in self.own.values.items())
            self._logged, self._is_undeclared = logged, is_new
            self._will_declare = is_new and CatalogChanges(self._program, catalog.version).adds_names
            for name, types in catalog.objects.items():
                for each in types.values:
                    self.add_types({name: each.schema})
            for name, _, encoded in catalog.met:
                with suppress(ValueError, RecursionError):
                    self.add_types({name: msgspec.msgpack.decode(encoded, type=Schema)})
        others = (each.values != self.own.values for each in self.releases.others.values())
        differs = self._lacks_fields or (catalog and (self._is_undeclared or any(others)))
        if not (message.caller or differs) or is_appended(self._raft.state, proposal):
            return True
        caller = self._decoded(message.caller) if message.caller else self.own
        self.add_types(caller.values)
        try:
            proposal.body, proposal.matches = self._converted(message, caller, self.releases.hand_over)
        except Unavailable:
            return False
        return True

    @property
    def _runs_once(self) -> bool:
        executor = self._context.engine.executor
        return executor is not None and executor.is_active

    def _converted(
        self, message: Propose, caller: Interface, route: _Route
    ) -> tuple[bytes, dict[str, CallMatch]]:
        """The body with each call in the form of this release, or replaced by its refusal. Raises Unavailable."""
        room_bytes = max(0, self._context.settings.batch_limit_bytes - HEADER_BYTES - len(message.body))
        calls, matches = _calls_in(message), dict[str, CallMatch]()
        for position, whole in enumerate(calls):
            if (name := _name_of(call := inner_call(whole))) not in caller.calls:
                continue  # Its execution reports that.
            try:
                converted, matches[name] = self._understood(name, call, caller, route, message.remaining_ns)
                self._require_value_kept(name, call, caller)
                self._require_type_logged(name, call, caller, message.remaining_ns)
                converted = with_inner_call(whole, converted)
            except InvalidRequest as error:
                converted = refused_call(str(error))
            calls[position] = converted if len(converted) <= len(whole) + room_bytes else refused_call("")
            room_bytes += len(whole) - len(calls[position])
        return join_payloads(calls), matches

    def _require_value_kept(self, name: str, call: bytes, caller: Interface) -> None:
        """Raises InvalidRequest if a call would replace a value of a `Dict` of which its caller knows only a part."""
        owner, _, method = name.rpartition(".")
        dictionary, known = self._program.objects.get(owner), caller.values.get(owner)
        if not isinstance(dictionary, Dictionary) or known is None or method not in ("put", "swap"):
            return
        for stored in self._value_types.get(owner, ()):
            with suppress(ValueError, LookupError, RecursionError):  # The value may have any type.
                if not (lacked := self._matching(known, stored, Purpose.STORED).lacked):
                    continue
                if self._context.progress.applied_index < self._raft.commit_index:
                    raise Unavailable("it has not applied the latest entries yet")
                item = dictionary.items[msgspec.msgpack.decode(call, type=_Write).key]
                for part in Parts(stored, stored, lacked).of(item.value):
                    for field in part.used:
                        raise InvalidRequest(reset_text(part.name_of(field), f"{owner}[{item.key[:100]!r}]"))

    def _require_type_logged(self, name: str, call: bytes, caller: Interface, left_ns: int) -> None:
        """Releases are checked against the catalog, so it needs a member's type first. Raises Unavailable, InvalidRequest."""
        owner, method, catalog = owner_of(name), name.rpartition(".")[2], self._program.database.catalog
        known, logged = caller.values.get(owner), self._logged.get(owner)
        if not (known and logged and catalog and self._runs_once and method in ("put", "swap", "add")):
            return
        others = {id: each.values.get(owner) for id, each in self.releases.others.items()}
        own, peers = self.own.values.get(owner), [id for id in others if others[id] == known]
        if known != own and not peers:
            if known not in logged and self.releases.awaits_member(left_ns):
                raise Unavailable("a member with the type of this value may be starting")
            return
        if known not in logged and self._matching(known, logged[-1], Purpose.STORED).extra:
            version = program_of(self._raft.log.summary.machine_version) or 1
            is_due = self._will_declare and catalog.version == version
            if is_due if known == own else own in logged and self.releases.hand_over(peers):
                raise Unavailable("the log does not have the type of this value yet")
        if catalog.objects[owner].values[-1].is_compared:
            return  # A job waits for a worker that can read it.
        readers = [each for each in logged if each in (own, *others.values())]
        for reader in readers if known in logged else (logged[-1], *readers):
            if (match := self._unconverted(known, reader, Purpose.RESULT)).risks and not match.conflicts:
                try:
                    with suppress(ValueError, LookupError, RecursionError):  # The call may be invalid.
                        value = msgspec.msgpack.decode(call)[{"add": 1, "put": 2, "swap": 3}[method]]
                        if isinstance(value, bytes):
                            match(value)
                except Mismatch as found:
                    if known == own and known not in logged and self._is_deploy_ending(left_ns):
                        raise Unavailable("the log does not have the type of this value yet") from None
                    raise InvalidRequest(f"{name}: {found}; finish the deploy first") from None

    def _is_deploy_ending(self, left_ns: int) -> bool:
        """Whether the catalog is about to get the types of this release, or will if a starting member has them."""
        program, version = self._program, program_of(self._raft.log.summary.machine_version) or 1
        may_record = program.release.catalog.version <= version and CatalogChanges(program, version).knows_all
        return may_record and (self._have_same_types() or self.releases.awaits_member(left_ns))

    # -- queries

    def query(
        self, query: bytes, caller: Interface, remaining_ns: int, respond: Callable[[object], None]
    ) -> tuple[bytes, Callable[[object], None]]:
        """The query in the form of this release, and the callback for its answer. Raises Unavailable, InvalidRequest."""
        if not (name := _name_of(query)):
            return query, respond
        query, match = self._understood(name, query, caller, bool, remaining_ns)
        return query, respond if match.result is None else partial(_answer, name, match.result, respond)

    # -- both

    def _understood(
        self, name: str, call: bytes, caller: Interface, route: _Route, remaining_ns: int
    ) -> tuple[bytes, CallMatch]:
        """Raises Unavailable if another node will serve the call, and InvalidRequest if none can."""
        own = self._read_by(self.own, name, call, caller)
        if not isinstance(own, Mismatch):
            return own
        found = {id: self._read_by(each, name, call, caller) for id, each in self.releases.others.items()}
        peers = [id for id, each in found.items() if not isinstance(each, Mismatch)]
        text = f"node {self._raft.id} has another release than the caller of {name[:200]}"
        if route(peers) or self.releases.awaits_member(remaining_ns):
            raise Unavailable(f"{text}: {own}")
        rest = f"node {min(peers)} may not lead now" if peers else "no connected member understands the call"
        raise InvalidRequest(f"{text}: {own}; {rest}, so it had no effect")

    def _read_by(
        self, node: Interface, name: str, call: bytes, caller: Interface
    ) -> tuple[bytes, CallMatch] | Mismatch:
        try:
            match = self._match(name, caller, node, program_of(self._raft.log.summary.machine_version) or 1)
            if node.calls[name].is_command and not self._runs_once:
                self._require_certain(match)
            return call if match.arguments is None else match.arguments(call), match
        except Mismatch as mismatch:
            return mismatch

    def _require_certain(self, match: CallMatch) -> None:
        """The other nodes execute this command too, and know nothing of its caller. So the types alone must decide."""
        if match.result is not None and (match.result.risks or match.result.moves):
            raise Mismatch(next(iter(match.result.risks), "each release encodes the result in another way"))
        for label, field in sorted(match.lacked):
            if label in self._stored_classes:
                raise Mismatch(f"the call could reset `{label}.{field}`, which the caller lacks")

    @cached_property
    def _stored_classes(self) -> set[str]:
        objects = self._program.signature.objects.values()
        return {
            each.label for types in objects for kind in types.attributes.values() for each in kind.records
        }


def _answer(name: str, convert: Matching, respond: Callable[[object], None], answer: object) -> None:
    if not isinstance(answer, RaftError) and not (results := encode_answer(answer)).raised:
        try:
            answer = EncodedAnswer(replace(results, values=listed([convert(results.values[1:])])))
        except Mismatch as mismatch:
            answer = InvalidRequest(f"the release of the caller cannot read the answer of {name}: {mismatch}")
    respond(answer)


def _calls_in(message: Propose) -> list[bytes]:
    check_shape("client", message)
    return list(map(bytes, split_payloads(memoryview(message.body), message.count)))


def _name_of(call: bytes) -> str:
    try:
        return name_of_call(call)
    except (ValueError, RecursionError):
        return ""
