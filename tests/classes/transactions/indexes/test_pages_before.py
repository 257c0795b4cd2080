"""`page(before=...)` of indexes and tables."""

from dataclasses import dataclass
from itertools import pairwise

import pytest

from totora import InvalidRequest, Page, Table, Transactional, command, query
from totora.classes.caller.execution import Execution
from totora.classes.objects import Objects
from totora.raft.core.batch import Batch, Kind
from totora.rules import Rule
from totora.state.machine.moment import Moment


@dataclass
class Row:
    owner: int
    rank: int


class Rows(Transactional):
    rows: Table[int, Row] = Table()
    by_rank = rows.index(lambda row: (row.owner, row.rank))

    @command
    def fill(self, count: int) -> None:
        for key in range(3 * count):
            self.rows[key] = Row(key // count, key)

    @query
    def of_index(self, after: str | None, before: str | None, reverse: bool) -> Page[Row]:
        return self.by_rank.where(1).page(3, after=after, before=before, reverse=reverse)

    @query
    def of_table(self, after: int | None, before: int | None, reverse: bool) -> dict[int, Row]:
        return self.rows.page(3, after=after, before=before, reverse=reverse)

    @command
    def turn(self, uses_index: bool) -> None:
        (self.by_rank if uses_index else self.rows).page(1, before=None)


@pytest.mark.parametrize("reverse", [False, True])
@pytest.mark.parametrize("count", [4, 6, 10])
def test_turning_back_gives_the_same_pages(count, reverse):
    (rows := Rows()).fill.direct(count)
    pages = [rows.of_index.direct(None, "", reverse)]
    while pages[-1].next:
        pages.append(rows.of_index.direct(pages[-1].next, None, reverse))
    assert len(pages) > 1
    for earlier, later in pairwise(pages):
        assert rows.of_index.direct("", later.previous, reverse) == earlier

    parts = [list(rows.of_table.direct(None, None, reverse))]
    while part := list(rows.of_table.direct(parts[-1][-1], None, reverse)):
        assert list(rows.of_table.direct(None, part[0], reverse)) == parts[-1]
        parts.append(part)
    assert len(parts) == count
    assert not rows.of_table.direct(None, parts[0][0], reverse)


def test_both_directions_are_refused():
    (rows := Rows()).fill.direct(4)
    cursor = rows.of_index.direct(None, None, False).next
    with pytest.raises(InvalidRequest, match="either"):
        rows.of_index.direct(cursor, cursor, False)
    with pytest.raises(InvalidRequest, match="either"):
        rows.of_table.direct(0, 0, False)


@pytest.mark.parametrize("uses_index", [False, True])
def test_command_on_every_node_needs_the_rule(uses_index):
    objects = Objects([rows := Rows()])
    with Execution() as execution:
        execution.group = objects.group
        execution.moment = Moment(Batch.build(Kind.ENTRIES, 1, 1, 1, b""), 0)
        execution.rules = Rule.PAGES_BEFORE - 1
        with pytest.raises(TypeError, match=r"page\(\) got an unexpected keyword argument 'before'"):
            rows.turn.direct(uses_index)
        execution.rules = Rule.PAGES_BEFORE
        rows.turn.direct(uses_index)
