"""What the player knows about one server while it reads a trace."""

from collections.abc import Iterable, Sequence
from typing import NamedTuple

from ..trace.records import BatchRef, ServerState, Started, Step


class Span(NamedTuple):
    """Consecutive entries of one term."""

    first_index: int
    last_index: int
    term: int


class LogChange(NamedTuple):
    """A change of a log: the entries after `keep` are removed, then `spans` are appended.

    base: unless None, the entries up to this index are removed too, because a snapshot contains them.
    """

    keep: int
    base: int | None
    spans: list[Span]


class Server:
    """The state of one server after the records so far.

    writes: the last entry of its log after each write that is not durable yet, by the token of the write.
    matches: while it leads: the last entry that each server is known to have on its disk.
    voters: the voters that it knows, and the old voters during a change.
    """

    def __init__(self, voters: Sequence[int]) -> None:
        self.state = ServerState("down", 0, None, 0, 0, 0)
        self.log: list[Span] = []
        self.writes: dict[int, int] = {}
        self.matches: dict[int, int] = {}
        self.voters: tuple[Sequence[int], Sequence[int]] = voters, ()

    def started(self, record: Started) -> LogChange:
        """Take over the state with which the server starts."""
        self.state = record.state
        self.matches.clear()
        self.writes.clear()
        return self._write(0, record.base[0], record.log)

    def stepped(self, step: Step) -> LogChange | None:
        """Take over the state after a step. Returns the change of the log, if there is one."""
        self.state = step.state
        self.voters = step.voters or self.voters
        if step.event == "persisted":
            for token in sorted(token for token in self.writes if token <= (step.token or 0)):
                self.matches[step.node] = self.writes.pop(token)
        if step.role != "leader":
            self.matches.clear()
        change = self._written(step)
        if step.compacted is None:
            return change
        return (change or LogChange(step.last_index, None, []))._replace(base=step.compacted)

    def _written(self, step: Step) -> LogChange | None:
        """Apply the write of a step to the log, and return that change, if there is one."""
        if (wrote := step.wrote) is None:
            return None
        self.writes[wrote.token] = step.last_index
        if wrote.base is not None:
            return self._write(0, wrote.base[0], wrote.batches)
        if wrote.truncate_after is not None:
            return self._write(wrote.truncate_after, None, wrote.batches)
        return self._write(wrote.batches[0].first_index - 1, None, wrote.batches) if wrote.batches else None

    def crashed(self) -> None:
        """Mark the server as down. Its log stays as it was last written."""
        self.state = self.state._replace(role="down")

    def _write(self, keep: int, base: int | None, batches: Iterable[BatchRef]) -> LogChange:
        while self.log and self.log[-1].first_index > keep:
            self.log.pop()
        if self.log and self.log[-1].last_index > keep:
            self.log[-1] = self.log[-1]._replace(last_index=keep)
        spans = _spans(batches)
        self.log += spans
        return LogChange(keep, base, spans)

    def term_at(self, index: int) -> int | None:
        """Return the term of an entry, or None if it is not in the log."""
        span = next((span for span in reversed(self.log) if span.first_index <= index), None)
        return span.term if span is not None and index <= span.last_index else None

    def is_on_majority(self, index: int) -> bool:
        """Whether a majority of the voters is known to have this entry. Only a leader knows."""
        return all(
            2 * sum(self.matches.get(voter, 0) >= index for voter in voters) > len(voters)
            for voters in self.voters
            if voters
        )


def _spans(batches: Iterable[BatchRef]) -> list[Span]:
    spans: list[Span] = []
    for batch in batches:
        continues = spans and (spans[-1].term, spans[-1].last_index) == (batch.term, batch.first_index - 1)
        first_index = spans.pop().first_index if continues else batch.first_index
        spans.append(Span(first_index, batch.last_index, batch.term))
    return spans
