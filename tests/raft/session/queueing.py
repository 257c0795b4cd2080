"""Real sessions in front of one queue, which stands for a cluster. A minute of overload takes a fraction of a second."""

import heapq
import random
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from itertools import count

from totora.raft.session.groups import Appended
from totora.raft.session.overload import Overload
from totora.raft.session.proposals import Proposals
from totora.types import FAR_NS

S = 1_000_000_000
TIMEOUT_S = 5
RATE = 10
"""The number of calls of the usual cost that the queue serves in a second."""


@dataclass
class Call:
    """awaits_result: the caller waits until the call is applied, like `apply`, and not only for its commit."""

    sender: int
    began_s: float
    timeout_s: float
    cost_s: float
    awaits_result: bool
    then: Callable[[], None] | None
    entries: int
    outcome: str | None = None
    sent_s: float | None = None
    ended_s: float | None = None


class Queue:
    """Serves proposals in the order of their arrival, and answers each as a whole.

    is_node: a sender learns of the commit at once, and of the results later. A client learns of both together.
    is_limited: whether the senders have an `Overload`. Without one, they are the control of an experiment.
    trip_s: the round trip between the senders and the queue.
    events: the time and the name of each log event.
    states: the states through which the first sender has gone.
    proposal_counts: the number of entries in each proposal.
    """

    def __init__(self, senders=1, *, is_node=False, is_limited=True, trip_s=0.004, seed=1):
        self.is_node, self.trip_s = is_node, trip_s
        self.chance = random.Random(seed)
        self.now_ns = self._free_ns = self._last_index = 0
        self.calls, self.events, self.states, self.proposal_counts = [], [], [], []
        self._agenda, self._order = [], count()
        self._timers = [FAR_NS] * senders
        self.sessions = [Proposals(random.Random(1), count(1).__next__, 1 << 20) for _ in range(senders)]
        for session in self.sessions if is_limited else ():
            session.overload = Overload(session, lambda: self.now_ns, self._log)

    @property
    def now_s(self):
        return self.now_ns / S

    def _log(self, level, event, **fields):
        self.events.append((self.now_s, event))

    def at(self, time_s, action):
        heapq.heappush(self._agenda, (round(time_s * S), next(self._order), action))

    def run(self, until_s=FAR_NS):
        while self._agenda and self._agenda[0][0] <= until_s * S:
            time_ns, _, action = heapq.heappop(self._agenda)
            self.now_ns = max(self.now_ns, time_ns)
            action()
        return self

    # -- loads

    def call(
        self,
        at_s,
        sender=0,
        *,
        timeout_s=TIMEOUT_S,
        cost_s=1 / RATE,
        awaits_result=True,
        then=None,
        entries=1,
    ):
        """Plan a call, and return it. then: is called when it ends."""
        self.calls.append(call := Call(sender, at_s, timeout_s, cost_s, awaits_result, then, entries))
        self.at(at_s, partial(self._submit, len(self.calls) - 1))
        return call

    def offer(self, rate, start_s, end_s, **options):
        """Plan calls at random times with this mean rate, and return them. The senders take turns."""
        calls = []
        while (start_s := start_s + self.chance.expovariate(rate)) < end_s:
            calls.append(self.call(start_s, len(calls) % len(self.sessions), **options))
        return calls

    def work(self, start_s, end_s):
        """Start a worker, which makes its next call when the last one has ended."""
        if start_s < end_s:
            self.call(start_s, then=lambda: self.work(self.now_s, end_s))

    def forget_plans(self):
        """Make none of the planned calls that have not begun."""
        self.calls = [call for call in self.calls if call.began_s <= self.now_s]
        self._agenda = [each for each in self._agenda if getattr(each[2], "func", None) != self._submit]
        heapq.heapify(self._agenda)

    def stall(self, at_s, seconds):
        """Serve nothing for a while, as in an election or during a slow command of another sender."""

        def stall():
            self._free_ns = max(self._free_ns, self.now_ns) + round(seconds * S)

        self.at(at_s, stall)

    # -- results

    def served(self, start_s, end_s):
        """Return the share of this time that the queue has spent on calls that were acknowledged."""
        calls = [call for call in self.calls if call.outcome == "acknowledged"]
        return sum(call.cost_s for call in calls if start_s < call.ended_s <= end_s) / (end_s - start_s)

    # -- the senders and the queue

    def _submit(self, number):
        call = self.calls[number]
        deadline_ns = self.now_ns + round(call.timeout_s * S)
        self.sessions[call.sender].submit(
            [b"%8d" % number] * call.entries, None, deadline_ns, partial(self._resolve, call)
        )
        self.flush(call.sender)

    def _resolve(self, call, outcome):
        if not isinstance(outcome, Appended):
            self._end(call, type(outcome).__name__)
        elif self.is_node and call.awaits_result:
            self.at(call.began_s + call.timeout_s, partial(self._end, call, "OutcomeUnknown"))
            if (overload := self.sessions[call.sender].overload) is not None:
                overload.awaited_index = outcome.first_index
        else:
            self._end(call, "acknowledged")

    def _end(self, call, outcome):
        if call.outcome is None:
            call.outcome, call.ended_s = outcome, self.now_s
            if call.then is not None:
                call.then()

    def flush(self, sender):
        session = self.sessions[sender]
        for message in session.outgoing(self.now_ns, 0):
            (proposal,) = (each for each in session.in_flight if each.request_id == message.request_id)
            calls = [self.calls[int(payload)] for each in proposal.requests for payload in each.payloads]
            self.proposal_counts.append(proposal.count)
            for call in calls:
                call.sent_s = self.now_s
            self.at(self.now_s + self.trip_s / 2, partial(self._arrive, sender, message.request_id, calls))
        if (deadline_ns := session.deadline()) < self._timers[sender]:
            self._timers[sender] = deadline_ns
            heapq.heappush(self._agenda, (deadline_ns, next(self._order), partial(self._tick, sender)))
        if sender == 0 and session.overload is not None and self.states[-1:] != [session.overload.state]:
            self.states.append(session.overload.state)

    def _tick(self, sender):
        if self.now_ns >= self._timers[sender]:
            self._timers[sender] = FAR_NS
            self.sessions[sender].expire(self.now_ns, lambda: "no answer")
            self.flush(sender)

    def _arrive(self, sender, request_id, calls):
        first_index, self._last_index = self._last_index + 1, self._last_index + len(calls)
        self._free_ns = max(self._free_ns, self.now_ns) + round(
            sum(call.cost_s / call.entries for call in calls) * S
        )
        applied_s = self._free_ns / S + self.trip_s / 2
        committed_s = self.now_s + self.trip_s / 2 if self.is_node else applied_s
        self.at(committed_s, partial(self._commit, sender, request_id, first_index))
        if self.is_node:
            self.at(applied_s + 1e-6, partial(self._apply, sender, calls, self._last_index))

    def _commit(self, sender, request_id, first_index):
        self.sessions[sender].accepted(request_id, first_index, 1)
        self.flush(sender)

    def _apply(self, sender, calls, last_index):
        for call in calls:
            self._end(call, "acknowledged")
        if (overload := self.sessions[sender].overload) is not None:
            overload.applied(last_index)
        self.flush(sender)


def outcomes(calls):
    return Counter(call.outcome for call in calls)


def held(calls):
    """Return the calls that were not sent at once."""
    return [call for call in calls if call.sent_s is None or call.sent_s > call.began_s + 1e-6]
