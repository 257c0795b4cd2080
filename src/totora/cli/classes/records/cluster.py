"""`Cluster`: a connection to the records of a running cluster, whose types are those of the user's objects here."""

from collections import Counter
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Iterable, Sequence
from contextlib import asynccontextmanager, suppress
from secrets import token_bytes
from typing import Any, Final

import msgspec
from msgspec.structs import replace

from ....classes.objects import Objects
from ....classes.program.records.exports import PIECE_BYTES, Page
from ....classes.program.records.records import Description
from ....classes.program.records.sources import DictSource, Record, Source
from ....classes.store.changes import RecordChange, ReturnedRecord
from ....config import SECONDS_MAX, decimal_host
from ....errors import InvalidRequest, RaftError, VersionTooNew
from ....facade.client import Client, only_this_node, stay_at_node
from ....raft.api.backend import Backend
from ....raft.session.requests import Stale
from ....schema.fitting import Fitting, Unfit
from ....schema.schema import Schema
from ....types import Address, NodeId, NodeStatus, parse_address
from ...support.cluster_options import ClusterOptions
from ...support.exits import Failed
from ...support.running import calling, new_client
from .line_memory import require_memory
from .plan import Write

UPLOAD_ATTEMPTS_MAX: Final = 5
"""The maximum number of attempts to send a large record in chunks.

An attempt fails if the leader changes, because the new one lacks the chunks that the previous one has got.
"""

PIECES_NEED: Final = "that needs a leader that executes the commands, and an upgrade that is finalized"

_END_S: Final = 1.0
"""The timeout for telling a node that an export has ended. Without that, the node frees it later."""

_ANY_AGE: Final = Stale(SECONDS_MAX)
"""The read option for the pages of an export. Its state never changes, so reading it needs no leader."""


@asynccontextmanager
async def client_of(options: ClusterOptions, whole: Objects) -> AsyncGenerator[Client[Any]]:
    """Yield a client for these objects. Raises Failed, with the reason, for the errors of totora within the block."""
    async with calling(options, new_client(options, objects=whole)) as client:
        yield client


@asynccontextmanager
async def connected(options: ClusterOptions, whole: Objects) -> AsyncGenerator[Cluster]:
    """Connect to the cluster, and yield a `Cluster` for reading and writing the records of these objects.

    Raises Failed, with the reason, for the errors of totora within the block.
    """
    async with client_of(options, whole) as client:
        description = await whole.program.records.describe()
        statuses = await statuses_of(options, client)
        yield Cluster(options, client, whole, description, list(statuses.values()))


async def statuses_of(options: ClusterOptions, client: Client[Any]) -> dict[NodeId, NodeStatus]:
    """Return the status of each member that answers, by its ID in --nodes. Raises Failed if none does."""
    for timeout in {}, {"timeout_s": options.timeout_s}:
        found = (await client.statuses(**timeout)).items()
        if statuses := {id: each for id, each in found if isinstance(each, NodeStatus) and each.cluster_id}:
            return statuses
    raise Failed("no node has answered with its status in time")


def cluster_id_of(statuses: Iterable[NodeStatus]) -> str:
    """Return the cluster ID that most nodes report, because an address may now belong to a node of another cluster."""
    return str(Counter(each.cluster_id for each in statuses).most_common(1)[0][0])


class Cluster:
    """Reads and writes the records of a running cluster, and checks that the objects in this process fit its types.

    id: the ID of the cluster.
    version: the version of the program that is in force.
    sources: the tables and other collections of records that the objects in this process have.
    names: the names of the sources that the node has in this version.
    """

    def __init__(
        self,
        options: ClusterOptions,
        client: Client[Any],
        whole: Objects,
        description: Description,
        statuses: Sequence[NodeStatus],
    ) -> None:
        self.options: Final = options
        self._statuses = {each.id: each for each in statuses}
        self.client: Final = client
        self._records = whole.program.records
        self._releases = sorted({each.upgrade.version for each in statuses if each.upgrade is not None})
        self._described = {each.name: each for each in description.sources}
        self._baseline = whole.signature.baseline
        self._migrations = {
            version: f"{type(replica).__name__}.{name}"
            for version, found in whole.program.migrations_between(1, description.latest)
            for replica, name in found
        }
        self._latest = description.latest
        self._fittings: dict[Source, Fitting] = {}
        self.id: Final = cluster_id_of(statuses)
        self.version: Final = description.version
        self.has_catalog: Final = description.has_catalog
        self.lacked: Final = description.lacked
        self.names: Final = list(self._described)
        self.whole: Final = whole
        self.sources: Final = whole.program.records.sources()

    @property
    def log(self) -> Backend:
        return self.client._backend()

    def _may_take_pieces(self) -> bool:
        return self.whole.program.can_run_once(self.version)

    def require_readable(self, source: Source) -> None:
        """Check that the node has this table or collection with the same types as this process, and raise Failed
        otherwise.

        With other types, fields might be left out without an error.
        """
        described = self._described.get(source.name)
        if described is None:
            raise Failed(f"the cluster has no {source.label} in version {self.version} of the program")
        if described.types != source.types:
            raise Failed(
                f"{source.label} has other types on the node: use --objects of the release that it runs"
            )

    def require_writable(self, source: Source) -> None:
        """Check that all members can store new records of this table or collection, and raise Failed otherwise."""
        self.require_readable(source)
        if len(self._releases) > 1:
            versions = " and ".join(map(str, self._releases))
            raise Failed(
                f"the members run the versions {versions} of the program: import when all run the same one"
            )
        # Rows of tables keep the fields that the importing release lacks. The values of ready-made objects, which have
        # no attribute, would lose them.
        if source.attribute is None and (lacked := self.lacked.get(source.name)):
            raise Failed(
                f"an import could reset `{lacked[0]}` in {source.label}: use a release that has this field"
            )
        if why := self._described[source.name].waits_for:
            raise Failed(
                f"{source.label} cannot be imported before version {self._latest} of the program is in force: {why}"
            )

    async def require_known_to_all(self, source: Source) -> None:
        """Check that the releases of all members have this table or collection, and raise Failed if some may lack it.

        The check is skipped if the log has already written to it.
        """
        if self._described[source.name].is_unused and (why := await self._why_members_may_differ()):
            raise Failed(f"{source.label} is unused, so some members may not have it yet, and {why}")

    def migration_since(self, version: int) -> str | None:
        """Describe a migration that may lie between this version and the one in force, or return None if there is none.
        The text is the start of an error message.

        Any migration counts, because it may also change other objects, and one of a missing row leaves no trace in the
        log.
        """
        first, last = sorted((version, self.version))
        for due, name in self._migrations.items():
            if first < due <= last:
                return f"the migration {name} lies"
        return "deleted migrations may lie" if first < min(self._baseline, last) else None

    def require_migrated(self, version: int) -> None:
        """Check that a record which was exported under `version` of the program needs no migration to be imported.

        Raises Failed if a migration may lie between that version and the active one, because an import runs none.
        """
        if between := self.migration_since(version):
            raise Failed(
                f"it is of version {version} of the program, and {between} between that and version {self.version}. "
                f'An import runs none: convert the values in the file, and set "version" to {self.version}'
            )

    def require_fitting(self, source: Source, value: bytes) -> None:
        """Check that the release of the version in force could read this value, and raise Failed otherwise."""
        if not (encoded := self._described[source.name].type_in_force):
            return
        if source not in self._fittings:
            self._fittings[source] = Fitting(source.schema, msgspec.msgpack.decode(encoded, type=Schema))
        try:
            self._fittings[source](value)
        except Unfit as unfit:
            raise Failed(
                f"`value{unfit.path}` cannot be imported before version {self._latest} of the program is in force: "
                f"version {self.version} could not read it"
            ) from None

    async def _why_members_may_differ(self) -> str | None:
        """Return why the members may have different attributes with records, or None if all have the same.

        Their versions do not show that, because a new attribute needs no new version.
        """
        known = {id: each for id, each in self._statuses.items() if each.cluster_id == self.id}
        newest = max(known.values(), key=lambda each: each.commit_index)
        missing = {
            peer.id: self.options.nodes.get(peer.id) or _stored_address(peer.address)
            for peer in newest.peers
            if peer.id not in known
        }
        if missing:
            self.options.require_encryption(*missing.values())
            async with new_client(replace(self.options, nodes=missing)) as client:
                for id, found in (await client.statuses(timeout_s=self.options.timeout_s)).items():
                    if not isinstance(found, NodeStatus):
                        return (
                            f"node {id} does not answer: start it, give its address in --nodes, or remove it"
                        )
                    known[id] = self._statuses[id] = found
        members = [newest, *(known[peer.id] for peer in newest.peers)]
        # A member without replicated objects reports the checksum 0.
        if len({each.records_checksum for each in members} - {0}) > 1:
            return "the members have different attributes: import when all run the same release"
        return None

    @asynccontextmanager
    async def export(
        self, sources: Sequence[Source]
    ) -> AsyncGenerator[tuple[int, AsyncIterator[list[tuple[Source, Record]]]]]:
        """Begin an export of one consistent state of these tables or collections.

        Yield the number of records, and their pages.
        """
        id = token_bytes(16)
        stay_at_node(self.client)  # Only the node that has begun an export has its pages.
        total = await self._records.begin_export(id, tuple(each.name for each in sources))

        async def pages() -> AsyncIterator[list[tuple[Source, Record]]]:
            number = 1
            while page := await self._page(id, number):
                yield [(sources[position], record) for position, record in page]
                number += 1

        async with self._exporting(id):
            yield total, pages()

    async def _page(self, id: bytes, number: int) -> Page:
        ask = self._records.page.using(read=_ANY_AGE)
        if not (page := await ask(id, number, 0)):
            return page
        position, (key, first, ttl_ns) = page[-1]
        pieces = [first]
        while len(pieces[-1]) == PIECE_BYTES:
            piece = (await ask(id, number, len(pieces)))[-1][1][1]
            pieces.append(piece)
        return (*page[:-1], (position, (key, b"".join(pieces), ttl_ns)))

    @asynccontextmanager
    async def _exporting(self, id: bytes) -> AsyncGenerator[None]:
        with only_this_node(self.client):
            try:
                yield
            finally:
                with suppress(RaftError):
                    await self._records.end_export.using(timeout_s=_END_S, read=_ANY_AGE)(id)

    async def read(self, keys: Sequence[tuple[Source, bytes]]) -> list[bytes | None]:
        """Return the present values of these records, with None for each that does not exist."""
        positions = _positions([source for source, _ in keys])
        names, asked = tuple(positions), tuple((positions[source.name], key) for source, key in keys)
        values: list[bytes | None] = []
        while len(values) < len(asked):
            values += await self._records.read(names, asked[len(values) :], True)
            if len(values[-1] or b"") == PIECE_BYTES:
                values[-1] = await self._read_large(*keys[len(values) - 1])
        return values

    async def _read_large(self, source: Source, key: bytes) -> bytes | None:
        stay_at_node(self.client)
        await self._records.begin_record(id := token_bytes(16), source.name, key)
        async with self._exporting(id):
            return next((record[1] for _, record in await self._page(id, 1)), None)

    async def ttls_ns(self, keys: Sequence[tuple[Source, bytes]]) -> dict[tuple[Source, bytes], int]:
        """Return the time until each of these records expires, or 0 for never. Only records of a `Dict` are included."""
        found: dict[tuple[Source, bytes], int] = {}
        for source in {source for source, _ in keys if isinstance(source, DictSource)}:
            own = [each for each in keys if each[0] is source]
            ttls_ns = await self._records.ttls_ns(source.name, tuple(key for _, key in own))
            found.update(zip(own, ttls_ns, strict=True))
        return found

    async def holders(self, source: Source, values: Sequence[tuple[str, bytes]]) -> list[tuple[bytes, ...]]:
        """Return the keys of the rows that have each of these values in a unique index.

        values: pairs of the name of an index and a value, as `Source.unique_values` gives them.
        """
        found: list[tuple[bytes, ...]] = []
        while len(found) < len(values):
            found += await self._records.holders(source.name, tuple(values[len(found) :]))
        return found

    async def why_no_pieces(self, *, is_dry_run: bool) -> str | None:
        """Return why the cluster cannot take a large record in chunks, or None if it can.

        This is tested with an empty chunk. A dry run must append no entry, so it only makes a prediction, whose None is
        certain only with `has_catalog`.
        """
        if is_dry_run:
            return None if self._may_take_pieces() else PIECES_NEED
        try:
            await self._records.write_piece(token_bytes(16), 0, b"", True)
        except (InvalidRequest, VersionTooNew) as error:
            return str(error)
        return None

    async def write(
        self, changes: Sequence[tuple[Source, Record, bytes | None]], *, is_forced: bool, piece_bytes: int = 0
    ) -> list[int]:
        """Write records in one transaction if all have their expected values, with `Records.write`.

        piece_bytes: the size of the chunks in which they are sent, or 0 if they fit into one entry.

        Returns the positions of the records that have other values. If there are any, nothing was written.
        """
        positions = _positions([source for source, _, _ in changes])
        sent = tuple(
            RecordChange(positions[source.name], *record, expected) for source, record, expected in changes
        )
        arguments = self.version, tuple(positions), sent, is_forced
        if not piece_bytes:
            return await self._records.write(*arguments)
        require_memory(2 * sum(len(each.value) + len(each.expected or b"") for each in sent))
        data = msgspec.msgpack.encode(arguments)
        return await _in_pieces(self._records.write_piece, token_bytes(16), data, piece_bytes)

    async def undo(self, id: bytes, writes: Sequence[Write], piece_bytes: int) -> list[int]:
        """Write or delete the records of an undo in one transaction if all have their expected values.

        Returns the positions of the records that have other values. If there are any, nothing was written.
        """
        positions = _positions([each.source for each in writes])
        records = [
            ReturnedRecord(
                positions[each.source.name], *each.record, each.expected, each.before_entry, each.is_deleted
            )
            for each in writes
        ]
        require_memory(2 * sum(len(each.value) + len(each.expected or b"") for each in records))
        data = msgspec.msgpack.encode((self.version, list(positions), records))
        return await _in_pieces(self._records.undo, id, data, piece_bytes)


async def _in_pieces(
    send: Callable[[bytes, int, bytes, bool], Awaitable[list[int] | None]],
    id: bytes,
    data: bytes,
    piece_bytes: int,
) -> list[int]:
    for _ in range(UPLOAD_ATTEMPTS_MAX):
        for offset in range(0, len(data), piece_bytes):
            end = offset + piece_bytes
            conflicts = await send(id, offset, data[offset:end], end >= len(data))
            if conflicts is None:
                break
            if end >= len(data):
                return conflicts
    raise InvalidRequest("the leader has lost the chunks of a large record several times: try again")


def _positions(sources: Sequence[Source]) -> dict[tuple[str, str], int]:
    return {source.name: position for position, source in enumerate(dict.fromkeys(sources))}


def _stored_address(text: str) -> Address:
    host, port = parse_address(text)
    return decimal_host(host), port
