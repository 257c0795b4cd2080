"""`Uniqueness`: finds the planned rows that unique indexes would refuse, and an order in which they accept the others."""

from collections.abc import AsyncIterator, Container, Iterable, Iterator, Mapping, Sequence
from typing import Final

from ....classes.program.records.records import CHANGES_MAX
from ....classes.program.records.sources import Source
from ...support.text import escape
from .batching import batches, record_bytes
from .cluster import Cluster
from .line_format import Formats
from .plan import Plan, Write

_SAME_VALUE: Final = "FROM uniques AS own JOIN uniques AS other USING (source, name, head)"

type _Claim = tuple[int, tuple[str, bytes]]
"""A value that a planned row needs in a unique index: the number of its write, the name of the index, and the value."""


class Uniqueness:
    """Finds the planned rows that unique indexes would refuse, and an order in which they accept the others.

    The temporary table `uniques` has the values of each planned row in each unique index: those that it had, and those
    that it gets. `holders` has the rows of the cluster that have a value which a planned row wants.
    """

    def __init__(self, cluster: Cluster, plan: Plan, formats: Formats, room_bytes: int) -> None:
        self._cluster = cluster
        self._plan = plan
        self._formats = formats
        self._room_bytes = room_bytes
        self._unchecked: Final[dict[Source, str]] = {}
        self._database: Final = plan.database
        self._groups: list[list[int]] = []
        self._database.execute("CREATE TABLE uniques (number, source, name, head, had, gets)")
        self._database.execute("CREATE INDEX uniques_by_value ON uniques (source, name, head)")
        self._database.execute("CREATE INDEX uniques_by_number ON uniques (number)")
        self._database.execute("CREATE TABLE holders (number, source, name, key)")
        self._database.execute("CREATE TABLE duplicates (number INTEGER PRIMARY KEY, name, other)")

    async def add(self, writes: Iterable[tuple[Write, bytes | None]]) -> None:
        """Note planned writes, each with the present value of its record."""
        wanted: dict[Source, list[_Claim]] = {}
        for write, present in writes:
            source = write.source
            had = source.unique_values(present)
            gets = source.unique_values(None if write.is_deleted else write.record[1])
            for value in dict.fromkeys(had + gets):
                row = write.number, self._plan.position_of(source), *value, value in had, value in gets
                self._database.execute("INSERT INTO uniques VALUES (?, ?, ?, ?, ?, ?)", row)
                if value not in had:
                    wanted.setdefault(source, []).append((write.number, value))
        for source, claims in wanted.items():
            await self._add_holders(source, claims)

    async def _add_holders(self, source: Source, claims: list[_Claim]) -> None:
        async for number, name, keys in self._holders(source, claims):
            rows = ((number, self._plan.position_of(source), name, key) for key in keys)
            self._database.executemany("INSERT INTO holders VALUES (?, ?, ?, ?)", rows)

    async def _holders(
        self, source: Source, claims: list[_Claim]
    ) -> AsyncIterator[tuple[int, str, tuple[bytes, ...]]]:
        """Ask the cluster which rows now have the unique values that planned rows want.

        Yields the number of each write, the name of the index, and the keys of those rows.
        """
        for batch in batches(claims, _size_of, self._room_bytes):
            if _size_of(batch[0]) > self._room_bytes:
                self._unchecked[source] = "a value is too large for the query"
                continue
            found = await self._cluster.holders(source, [value for _, value in batch])
            for (number, (name, _)), keys in zip(batch, found, strict=True):
                yield number, name, keys

    def warnings(self) -> Iterator[str]:
        for source, why in self._unchecked.items():
            yield (
                f"the unique indexes of {escape(source.label)} were not checked against the cluster, because {why}: "
                "a duplicate is refused only when it is written, possibly after other records"
            )

    def remove_duplicates(self) -> Iterator[tuple[Write, str]]:
        """Take the rows that cannot be written out of the plan. Yields each with the reason. Call it once, after `add`."""
        execute = self._database.execute
        execute("CREATE INDEX writes_by_key ON writes (source, key)")
        # Refuse a row that wants the value of a row outside the plan, which keeps that value.
        execute(
            "INSERT OR IGNORE INTO duplicates SELECT number, name, key FROM holders AS own "
            "WHERE NOT EXISTS (SELECT * FROM writes WHERE source = own.source AND key = own.key)"
        )
        # Refuse a row that wants a value which another planned row keeps, or gets first.
        execute(
            "INSERT OR IGNORE INTO duplicates SELECT own.number, name, key FROM uniques AS own JOIN "
            "(SELECT source, name, head, number, min(number * NOT had) FROM uniques WHERE gets GROUP BY 1, 2, 3) AS first "
            "USING (source, name, head) JOIN writes ON writes.number = first.number "
            "WHERE own.gets AND NOT own.had AND own.number != first.number"
        )
        self._spread()
        too_large = [group for group in self._in_order() if len(group) > CHANGES_MAX]
        rows = ((number,) for group in too_large for number in group)
        self._database.executemany("INSERT INTO duplicates VALUES (?, NULL, NULL)", rows)
        self._spread()
        self._groups = list(self._in_order())
        for number, name, other in execute("SELECT * FROM duplicates ORDER BY number"):
            write = self._plan.remove_write(number)
            if name is None:
                yield (
                    write,
                    f"exchanges unique values among more than the {CHANGES_MAX:,} rows that fit into a transaction",
                )
            else:
                yield write, self._duplicate_text(write.source, name, other)

    def _duplicate_text(self, source: Source, index: str, holder: bytes) -> str:
        return f"would be a duplicate in {escape(index)} of {self._formats[source].label(holder)}"

    def _spread(self) -> None:
        """Also refuse the rows that want a value of a refused row, because a row that is not written keeps
        its values.
        """
        self._database.execute(
            "WITH RECURSIVE refused (number, name, other) AS (SELECT * FROM duplicates UNION "
            "SELECT wants.number, wants.name, writes.key FROM refused JOIN writes USING (number) "
            "JOIN uniques AS has USING (number) JOIN uniques AS wants ON wants.source = has.source "
            "AND wants.name = has.name AND wants.head = has.head WHERE has.had AND wants.gets AND NOT wants.had) "
            "INSERT OR IGNORE INTO duplicates SELECT * FROM refused"
        )

    def _in_order(self) -> Iterator[list[int]]:
        """Order the planned writes that need a unique value which another planned write must give up first.

        Yields groups of write numbers. Each group comes after the groups that free the values which it needs.
        """
        needs: dict[int, list[int]] = {}
        for number, other in self._database.execute(
            f"SELECT own.number, other.number {_SAME_VALUE} WHERE own.gets AND NOT own.had AND other.had "
            "AND own.number NOT IN (SELECT number FROM duplicates) ORDER BY own.number"
        ):
            needs.setdefault(number, []).append(other)
        placed: set[int] = set()
        for number in _needed(needs, needs, ()):
            if group := _needed([number], needs, placed):
                placed.update(group)
                yield group

    def groups(self, writes: Iterable[Write]) -> Iterator[list[Write]]:
        """Yield the writes in groups, in an order that the unique indexes accept.

        The rows of a group exchange values, so they need one transaction.

        writes: all planned ones, in the preferred order.
        """
        waiting = {number for group in self._groups for number in group}
        yield from ([write] for write in writes if write.number not in waiting)
        yield from ([self._plan.write(number) for number in group] for group in self._groups)

    # -- conflicts that come after the plan

    async def refused_now(self, writes: Sequence[Write]) -> list[tuple[Write, str]]:
        """Ask the cluster which rows of a transaction the unique indexes refuse now, and return them with the reasons.

        These are the rows that want the value of a row outside the transaction, and their `dependents`.
        """
        query = "SELECT name, head FROM uniques WHERE number = ? AND gets AND NOT had"
        refused: dict[Write, str] = {}
        for source in dict.fromkeys(each.source for each in writes):
            own = {each.number: each for each in writes if each.source is source}
            own_keys = {each.record[0] for each in own.values()}
            claims = [(number, value) for number in own for value in self._database.execute(query, (number,))]
            async for number, name, keys in self._holders(source, claims):
                if others := set(keys) - own_keys:
                    refused[own[number]] = self._duplicate_text(source, name, min(others))
        return [*refused.items(), *self.dependents(list(refused), writes)]

    def dependents(self, kept: Sequence[Write], writes: Sequence[Write]) -> Iterator[tuple[Write, str]]:
        """Yield the rows in `writes` that a unique index refuses if the `kept` rows stay unchanged, with reasons."""
        query = f"SELECT other.number, name {_SAME_VALUE} WHERE own.number = ? AND own.had AND other.gets AND NOT other.had"
        others = {each.number: each for each in writes}
        for each in kept:
            del others[each.number]
        waiting = list(kept)
        while waiting:
            holder = waiting.pop()
            for number, name in self._database.execute(query, (holder.number,)):
                if (write := others.pop(number, None)) is not None:
                    waiting.append(write)
                    yield write, self._duplicate_text(holder.source, name, holder.record[0])


def _size_of(claim: _Claim) -> int:
    _, (name, value) = claim
    return record_bytes((name.encode(), value, 0), None)


def _needed(first: Iterable[int], needs: Mapping[int, Sequence[int]], placed: Container[int]) -> list[int]:
    """Return the rows in `first` and all that they depend on, each after its dependencies unless there is a cycle.

    needs: for each waiting row, the rows whose unique values it wants. Rows that wait for none are left out.
    placed: further rows to leave out, because they are in a group already.
    """
    found: list[int] = []
    seen: set[int] = set()
    path = [(-1, iter(first))]
    while path:
        number = next(path[-1][1], None)
        if number is None:
            found.append(path.pop()[0])
        elif number in needs and number not in seen and number not in placed:
            seen.add(number)
            path.append((number, iter(needs[number])))
    return found[:-1]
