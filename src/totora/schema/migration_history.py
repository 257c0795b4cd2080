"""`MigrationHistory`: which migrations have run on some data (docs/design/rules.md#which-migrations-have-run)."""

from __future__ import annotations

import zlib
from collections.abc import Container, Iterable, Iterator

import msgspec

from ..types import Number


class MigrationDigest(msgspec.Struct, frozen=True, array_like=True):
    """A `Migration` in a handshake. identity: the checksum of `Migration.identity`."""

    version: Number
    identity: Number


class Migration(msgspec.Struct, frozen=True, array_like=True):
    """One migration of a program.

    owner: the name of its object.
    name: the first name of its method.
    number: the one in `@migration`.
    version: the one with which it runs. That is later than `number` if a later version adds the object.
    removed: the version that removes the object; 0: none.
    """

    owner: str
    name: str
    number: int
    version: int
    removed: int = 0

    @property
    def identity(self) -> tuple[str, str, int]:
        """It lacks `version`, which changes when a `Baseline` allows deleting the `Since` of the object."""
        return self.owner, self.name, self.number

    @property
    def digest(self) -> MigrationDigest:
        return MigrationDigest(self.version, zlib.crc32(ascii(self.identity).encode()))

    def must_have_run(self, in_force: int) -> bool:
        """False: it is pending, or the data of its object was discarded."""
        is_discarded = 0 < self.removed <= in_force
        return self.version <= in_force and not is_discarded


class MigrationHistory(msgspec.Struct, frozen=True):
    """migrations: each has run if its version is in force. They stay when a `Baseline` deletes their code.

    complete_after: the `Baseline` of the program with which this history began. Migrations up to it may be missing.
    """

    migrations: tuple[Migration, ...]
    complete_after: int

    def continued(self, migrations: Iterable[Migration], in_force: int) -> MigrationHistory:
        """With the migrations of another program for the versions that are not in force. Those may still be corrected."""
        past = (each for each in self.migrations if each.version <= in_force)
        future = (each for each in migrations if each.version > in_force)
        return MigrationHistory((*past, *future), self.complete_after)

    def of_objects(self, names: Container[str]) -> MigrationHistory:
        """Without the migrations of other objects. One that is added again begins with new data, on which none has run."""
        kept = (each for each in self.migrations if each.owner in names)
        return MigrationHistory(tuple(kept), self.complete_after)

    def skipped(self, migrations: Iterable[Migration], baseline: int, in_force: int) -> list[Migration]:
        """The migrations of a program that have not run, and never would. baseline: that of the program."""
        have_run = {each.identity for each in self.migrations if each.version <= in_force}
        unknown = (
            each for each in migrations if each.must_have_run(in_force) and each.identity not in have_run
        )
        # A program from before the first `Baseline` may return with the migrations that this has deleted.
        unchecked_until = self.complete_after if baseline < self.complete_after else 0
        return [each for each in unknown if each.version > unchecked_until]

    def would_skip(self, digests: Iterable[MigrationDigest], in_force: int) -> bool:
        """Whether the program of a peer has a migration that certainly has not run, and never would."""
        have_run = {each.digest.identity for each in self.migrations if each.version <= in_force}
        return any(
            self.complete_after < each.version <= in_force and each.identity not in have_run
            for each in digests
        )

    def repeated(
        self, migrations: Iterable[Migration], in_force: int
    ) -> Iterator[tuple[Migration, Migration]]:
        """Each pending migration of a program that has run under another number, with the one that has run."""
        have_run = {(each.owner, each.name): each for each in self.migrations if each.version <= in_force}
        for each in migrations:
            earlier = have_run.get((each.owner, each.name))
            if each.version > in_force and earlier is not None and earlier.number != each.number:
                yield each, earlier
