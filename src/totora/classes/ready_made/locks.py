"""State machine of locks. It is the basis of locks, semaphores and elections."""

from collections.abc import Iterator
from itertools import starmap

import msgspec

from ...class_names import encoded_as
from ...raft.session.sorted_keys import SortedKeys
from ...state.machine.steps import Steps, collect, in_steps
from ...state.machine.waking import not_yet
from ...state.methods.method import command, query
from ..declaring.waiting import wake
from ..store.containers.fifo import Fifo
from ..store.containers.pages import page_of
from .leases import LeaseHolder


class Room(msgspec.Struct, array_like=True):
    """A lock with one or more holders.

    limit: the maximum number of holders.
    inside: the leases of the holders and their notes, the earliest first.
    waiting: the leases of the waiting processes and their notes, in the order of arrival.
    """

    limit: int
    inside: dict[int, str] = {}
    waiting: dict[int, str] = {}


@encoded_as("totora.machines.builtin.locks:Holder")
class Holder(msgspec.Struct, frozen=True, array_like=True):
    """A holder of a lock.

    token: a fencing token, which is higher for each new holder of the lock. Others can use it to reject requests of earlier
        holders.
    note: a text from the holder, for example its address.
    """

    token: int
    note: str = ""


class Locks(LeaseHolder):
    """Locks by name. The state contains a lock only while a process holds it.

    Each process that holds a lock or waits for it has a lease. The number of the lease is also the fencing token. These numbers
    rise in the order of arrival, which is the order in which processes get the lock.

    rooms: the locks by name.
    names: the name of the lock, by lease.
    """

    __totora_builtin__ = True

    rooms: dict[str, Room]
    names: dict[int, str]

    def prepare(self) -> None:
        self._queues = {name: Fifo(room.waiting) for name, room in self.rooms.items() if room.waiting}
        self._tokens = SortedKeys(lease for room in self.rooms.values() for lease in room.inside)

    @command
    def enter(
        self, name: str, ttl_ns: int, limit: int = 1, note: str = "", wait: bool = True
    ) -> tuple[int, bool]:
        """Acquire a lock, or wait for it in its queue. Returns a lease, and whether the lock was acquired.

        wait: whether to enter the queue. If False and the lock is not free, the returned lease is 0 and nothing changes.

        Raises ValueError for an invalid limit or TTL, and if the lock is in use with another limit.
        """
        room = self.rooms.get(name) or Room(limit)
        if limit < 1 or limit != room.limit:
            raise ValueError(
                f"{name!r} has {room.limit} places, not {limit}" if limit > 0 else "no places at all"
            )
        is_free = len(room.inside) < limit
        if not is_free and not wait:
            return 0, False
        lease = self.leases.grant(ttl_ns)
        self.rooms[name] = room
        self.names[lease] = name
        if is_free:
            self._admit(name, lease, note)
        else:
            if not room.waiting:
                self._queues[name] = Fifo(room.waiting)
            self._queues[name].append(lease, note)
        return lease, is_free

    def _admit(self, name: str, lease: int, note: str) -> None:
        self.rooms[name].inside[lease] = note
        self._tokens.add(lease)
        wake(self, lease)
        wake(self, name)

    def lease_ended(self, lease: int) -> None:
        name = self.names.pop(lease, None)
        if name is None:
            return
        room = self.rooms[name]
        if lease in room.inside:
            del room.inside[lease]
            self._tokens.remove(lease)
            wake(self, name)
        else:
            self._queues[name].discard(lease)
            wake(self, lease)
        while room.waiting and len(room.inside) < room.limit:
            self._admit(name, *self._queues[name].popleft())
        if not room.waiting:
            self._queues.pop(name, None)
        if not room.inside:
            del self.rooms[name]

    @query
    def is_inside(self, lease: int) -> bool:
        """Return True if the process holds the lock, and False if the lease has ended.

        Raises NotYet while the process waits.
        """
        name = self.names.get(lease)
        if name is not None and lease in self.rooms[name].waiting:
            raise not_yet(self, f"{name!r} is held by others", key=lease)
        return name is not None

    @query
    @in_steps
    def holders(self, name: str) -> Steps[list[Holder]]:
        """Return the holders of a lock, the earliest first."""
        return collect(self._holders(name))

    @query
    def next_holders(self, name: str, known: list[int]) -> list[Holder]:
        """Return the holders of a lock when they have changed. Raises NotYet while they are the same.

        known: the tokens of the holders that the caller knows.
        """
        holders = list(self._holders(name))
        if [holder.token for holder in holders] == known:
            raise not_yet(self, f"the holders of {name!r} have not changed", key=name)
        return holders

    @query
    def page(self, after: int) -> tuple[tuple[str, Holder], ...]:
        """Return the next holders of any lock whose token is higher than `after`, each with the name of its lock."""
        named = ((self.names[lease], lease) for lease in self._tokens.after(after))
        holders = ((name, Holder(lease, self.rooms[name].inside[lease])) for name, lease in named)
        return tuple(page_of(holders, lambda item: len(item[0]) + len(item[1].note)))

    def _holders(self, name: str) -> Iterator[Holder]:
        room = self.rooms.get(name)
        return starmap(Holder, () if room is None else room.inside.items())
