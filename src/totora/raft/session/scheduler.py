"""`Scheduler`: the order of effects. Writes are done in groups, and messages are sent after the writes that they depend on.
`CommitTracker`: responses to proposals are sent after the commits that they depend on.

Everything that arrives while a group is being written is part of the next one. So the size of a group follows from the load, and
there is nothing to tune.
"""

from bisect import insort
from collections import deque

import msgspec

from ...types import LogIndex, Term
from ..core.effects import Persist, Send, WriteToken


class Scheduler:
    """Orders the writes and messages of one node. The core limits what can be in its queues.

    The core changes its state in memory and continues without waiting for the disk. That is safe only because each vote
    and acknowledgement is held here until its write is synced. If one left earlier, a crash could take back what
    another node has already counted: two leaders could be elected in one term, or a committed entry could be lost.

    Other messages pass the held ones, so a slow sync does not delay heartbeats.

    queued: the writes that wait until the current group is durable.
    """

    def __init__(self) -> None:
        self.queued: list[Persist] = []
        # These are the numbers of the last write that was started, and of the last that is synced. They differ during a
        # write.
        self._writing: WriteToken = 0
        self._durable: WriteToken = 0
        self._held: deque[Send] = deque()

    @property
    def idle(self) -> bool:
        """Whether nothing is being written, or waits to be written."""
        return self._writing == self._durable and not self.queued

    def may_leave(self, send: Send) -> bool:
        """Whether the message can be sent now. Otherwise it is kept until the writes that it depends on are durable."""
        if send.after is None or send.after <= self._durable:
            return True
        self._held.append(send)
        return False

    def next_group(self) -> list[Persist]:
        """Take all queued writes, to be written with one sync. Returns none while a group is being written.

        Writing one group at a time makes writes durable in order, so the number of a single write tells which of them
        are.
        """
        if self._writing != self._durable or not self.queued:
            return []
        group, self.queued = self.queued, []
        self._writing = group[-1].token
        return group

    def written(self) -> tuple[WriteToken, list[Send]]:
        """Record that the current group of writes is durable.

        Returns the number of its last write, and the messages that can be sent now.
        """
        self._durable = self._writing
        released = []
        # Each held message waits for the latest write at the time when it was queued, so the queue is sorted by the
        # numbers of those writes.
        while self._held and (self._held[0].after or 0) <= self._durable:
            released.append(self._held.popleft())
        return self._durable, released


class _Waiting[K](msgspec.Struct, order=True):
    last_index: LogIndex
    number: int
    term: Term
    first_index: LogIndex
    key: K


class CommitTracker[K]:
    """Proposals that wait for their commit. The core limits how many there can be."""

    def __init__(self) -> None:
        self.waiting: deque[_Waiting[K]] = deque()
        self._number = 0

    def appended(self, key: K, first_index: LogIndex, last_index: LogIndex, term: Term) -> None:
        self._number += 1
        waiting = _Waiting(last_index, self._number, term, first_index, key)
        if not self.waiting or self.waiting[-1].last_index <= last_index:
            self.waiting.append(waiting)
        else:
            # This is a retry of an earlier proposal, so its position is before the latest one.
            insort(self.waiting, waiting)

    def committed(self, commit_index: LogIndex) -> list[tuple[K, LogIndex, LogIndex, Term]]:
        """Remove and return (key, first_index, last_index, term) of all proposals up to `commit_index`."""
        done = []
        while self.waiting and self.waiting[0].last_index <= commit_index:
            waiting = self.waiting.popleft()
            done.append((waiting.key, waiting.first_index, waiting.last_index, waiting.term))
        return done

    def abandon(self) -> list[K]:
        """Remove all waiting proposals and return their keys, because this node no longer leads."""
        keys = [waiting.key for waiting in self.waiting]
        self.waiting.clear()
        return keys
