"""`MigrationHistory`: which migrations have run on some data (docs/appendix/design/stored-types.md#which-migrations-have-run).

A release agrees with a history if, in the versions that are in force, it has exactly the migrations that have run. It
may lack those up to its `Baseline`. `skipped` and `lacked` name the differences, and `agrees_with` finds them in a
handshake.

A new member or an upgrade of totora may begin a history with a `Baseline`. A release with a lower `Baseline` or version
is then an earlier one, so its migrations up to that `Baseline` are accepted and recorded. `check-upgrade` fails for
them, as for other unchecked data. In any other release, such a migration cannot be told from a stale one, and is
refused.

Release 0.6.0 drops the names of migrations, and no checksum covers them, so they need no rule. Without names,
migrations are only counted, and the next leader or start records its own as those that have run.
"""

import zlib
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Annotated, Final, NamedTuple

import msgspec
from msgspec.structs import replace

from ..types import Number

GROUPS_MAX: Final = 16
"""The most checksums for groups of migrations (`MigrationDigests.groups`) that a handshake can contain."""

_CHECKSUM_BYTES: Final = 4


def _is_discarded(removed: int, in_force: int) -> bool:
    return 0 < removed <= in_force


def _must_have_run(version: int, removed: int, in_force: int) -> bool:
    """Whether the data must show a migration: its version is in force, and its object's data was not discarded."""
    return version <= in_force and not _is_discarded(removed, in_force)


class VersionRange(NamedTuple):
    """The versions that a release can execute."""

    baseline: int
    latest: int


class Migration(msgspec.Struct, frozen=True, array_like=True):
    """The description of a `@migration` method of a program.

    owner: the name of its object.
    name: the first name of its method.
    number: the argument of `@migration`.
    version: the version with which it runs. That is later than `number` if a later version adds the object.
    removed: the version that removes the object, or 0.
    """

    owner: str
    name: str
    number: int
    version: int
    removed: int = 0

    @property
    def identity(self) -> tuple[str, str, int]:
        """The values that identify this migration across releases.

        `version` is not among them, because it changes when a `Baseline` allows deleting the `Since` of the object.
        """
        return self.owner, self.name, self.number

    @property
    def checksum(self) -> int:
        return zlib.crc32(ascii(self.identity).encode())

    def must_have_run(self, in_force: int) -> bool:
        return _must_have_run(self.version, self.removed, in_force)


class MigrationGroup(msgspec.Struct, frozen=True, array_like=True):
    """A checksum, for a handshake, of the migrations that run in `version`, and whose objects are removed in version
    `removed`.

    total: the sum of their checksums.
    """

    version: Number
    removed: Number
    total: Number


class MigrationDigests(msgspec.Struct, frozen=True, array_like=True):
    """A summary of a release's migrations for the handshake with a peer.

    It is split by version, because the sender may not know which version is in force.

    groups: the summed checksums of the migrations after the `Baseline`.
    first_version: the version of the first groups. To save room, they may include earlier versions.
    kept: the checksums of the migrations up to the `Baseline`, the latest first, as far as there is room.
    """

    baseline: Number
    first_version: Number
    groups: Annotated[tuple[MigrationGroup, ...], msgspec.Meta(max_length=GROUPS_MAX)]
    kept: bytes = b""

    def kept_checksums(self) -> set[int]:
        starts = range(0, len(self.kept), _CHECKSUM_BYTES)
        return {int.from_bytes(self.kept[start : start + _CHECKSUM_BYTES]) for start in starts}


def digests_of(migrations: Sequence[Migration], baseline: int, bytes_max: int) -> MigrationDigests | None:
    """Summarize migrations for a handshake in as much detail as fits into `bytes_max`. Returns None if nothing fits."""
    later = [each for each in migrations if each.version > baseline]
    # The checksums in `kept` leave out the migrations of objects that the program removes.
    # Whether those must have run depends on the active version, and `kept` has no versions that would show it.
    kept = [each for each in migrations if each.version <= baseline and not each.removed]
    kept.sort(key=lambda each: each.version, reverse=True)
    checksums = b"".join(each.checksum.to_bytes(_CHECKSUM_BYTES) for each in kept)
    for first_version in sorted({baseline + 1, *(each.version for each in later)}):
        digests = MigrationDigests(baseline, first_version, _groups(later, first_version))
        free_bytes = bytes_max - len(msgspec.msgpack.encode(digests))
        if len(digests.groups) <= GROUPS_MAX and free_bytes >= 0:
            return replace(digests, kept=checksums[: free_bytes - free_bytes % _CHECKSUM_BYTES])
    return None


def _groups(migrations: Iterable[Migration], first_version: int) -> tuple[MigrationGroup, ...]:
    totals = Counter[tuple[int, int]]()
    for each in migrations:
        totals[max(each.version, first_version), each.removed] += each.checksum
    return tuple(MigrationGroup(*key, total) for key, total in sorted(totals.items()))


class MigrationHistory(msgspec.Struct, frozen=True):
    """The migrations that have run on some data, and those that are pending.

    migrations: each has run if its version is in force. They stay here when a `Baseline` deletes their code.
    complete_after: the `Baseline` of the program with which this history began. Migrations up to it may be missing.
    first_version: the version of that program.
    """

    migrations: tuple[Migration, ...]
    complete_after: int
    first_version: int = 0

    def continued(self, migrations: Iterable[Migration], in_force: int) -> MigrationHistory:
        """Return this history with its pending migrations replaced by those of another program.

        A migration may be corrected until its version is in force.
        """
        past = (each for each in self.migrations if each.version <= in_force)
        future = (each for each in migrations if each.version > in_force)
        return replace(self, migrations=(*past, *future))

    def completed(
        self, migrations: Iterable[Migration], release: VersionRange, in_force: int
    ) -> MigrationHistory:
        """Return this history, extended by a release's migrations that may have run before the history began.

        An earlier release of the user's program may still have such migrations, as after a rollback. Once they are
        recorded, the next release may keep them too.
        """
        return replace(self, migrations=(*self.migrations, *self.uncertain(migrations, release, in_force)))

    def with_removals(self, removals: Mapping[str, int], in_force: int) -> MigrationHistory:
        """Return this history with the versions in which a program removes its objects.

        removals: that version, or 0, for each object of the program.
        """
        kept: list[Migration] = []
        for each in self.migrations:
            if _is_discarded(each.removed, in_force):
                # The migrations of a removed object are kept, because a restore may return to before the removal. An
                # object that is added again does not inherit them.
                kept.append(each)
            elif each.owner in removals:
                kept.append(replace(each, removed=removals[each.owner]))
        return replace(self, migrations=tuple(kept))

    def _have_run(self, in_force: int, after: int = 0) -> list[Migration]:
        return [each for each in self.migrations if each.version > after and each.must_have_run(in_force)]

    def _unknown_until(self, release: VersionRange) -> int:
        """Return the version up to which it is unknown whether the migrations of this release have run, or 0.

        The program that began this history may already have deleted its old migrations (`Baseline`), so they were never
        recorded. An earlier release, as after a rollback, may still have them.
        """
        is_earlier = release.baseline < self.complete_after or release.latest < self.first_version
        has_gap = self.complete_after > 1
        return self.complete_after if is_earlier and has_gap else 0

    # -- comparing with a release whose migrations are known by name

    def skipped(
        self, migrations: Iterable[Migration], release: VersionRange, in_force: int
    ) -> list[Migration]:
        """Return the migrations of a release that have not run and never would, because their version is in force."""
        unrecorded = self._unrecorded(migrations, in_force)
        return [each for each in unrecorded if each.version > self._unknown_until(release)]

    def lacked(
        self, migrations: Iterable[Migration], release: VersionRange, in_force: int
    ) -> list[Migration]:
        """Return the migrations that have run, and that a release lacks although its `Baseline` does not allow that."""
        own = {each.identity for each in migrations}
        needed = self._have_run(in_force, after=max(release.baseline, self._unknown_until(release)))
        return [each for each in needed if each.identity not in own]

    def uncertain(
        self, migrations: Iterable[Migration], release: VersionRange, in_force: int
    ) -> list[Migration]:
        """Return the migrations of a release that have either run before this history began, or never will."""
        unrecorded = self._unrecorded(migrations, in_force)
        return [each for each in unrecorded if each.version <= self._unknown_until(release)]

    def _unrecorded(self, migrations: Iterable[Migration], in_force: int) -> list[Migration]:
        have_run = {each.identity for each in self._have_run(in_force)}
        return [each for each in migrations if each.must_have_run(in_force) and each.identity not in have_run]

    def repeated(
        self, migrations: Iterable[Migration], in_force: int
    ) -> Iterator[tuple[Migration, Migration]]:
        """Yield each pending migration that has already run under another number, together with that earlier one."""
        have_run = {(each.owner, each.name): each for each in self._have_run(in_force)}
        for each in migrations:
            earlier = have_run.get((each.owner, each.name))
            if each.version > in_force and earlier is not None and earlier.number != each.number:
                yield each, earlier

    # -- comparing with a peer's release, of which only checksums are known

    def agrees_with(self, digests: MigrationDigests, version: int, in_force: int) -> bool:
        """Whether a peer's release has exactly the migrations that have run, as far as its digests tell.

        version: the latest version of that release.
        """
        unknown_until = self._unknown_until(VersionRange(digests.baseline, version))
        has_kept = self._has_kept(digests, unknown_until, in_force)
        return has_kept and self._has_groups(digests, unknown_until, in_force)

    def _has_kept(self, digests: MigrationDigests, unknown_until: int, in_force: int) -> bool:
        if unknown_until or in_force < digests.baseline:
            return True
        return digests.kept_checksums() <= {each.checksum for each in self._have_run(in_force)}

    def _has_groups(self, digests: MigrationDigests, unknown_until: int, in_force: int) -> bool:
        if in_force < digests.first_version:
            # The peer's first checksums combine all versions up to `first_version`. They cannot be compared yet,
            # because they may include pending migrations.
            return True
        # The record of executed migrations may be incomplete up to version `unknown_until`, so only later ones count.
        # The peer has summed its checksums up to `first_version`, so those must then be skipped as a whole.
        after = max(unknown_until, digests.first_version) if unknown_until else digests.baseline
        theirs = sum(
            each.total
            for each in digests.groups
            if each.version > after and _must_have_run(each.version, each.removed, in_force)
        )
        return theirs == sum(each.checksum for each in self._have_run(in_force, after))
