"""Tests of group commit: writes are grouped and in order, and no message leaves before the write on which it depends."""

from hypothesis import given
from hypothesis import strategies as st

from totora.raft.core.effects import HardState, Persist, Send, WriteToken
from totora.raft.core.messages import VoteAccepted
from totora.raft.session.scheduler import Scheduler


def write(token: WriteToken) -> Persist:
    return Persist(token, None, HardState(token), (), 0)


def send(after: WriteToken | None, to: int = 2) -> Send:
    return Send(to, VoteAccepted(1, None), after)


def tokens(group: list[Persist]) -> list[WriteToken]:
    return [persist.token for persist in group]


def test_writes_during_write_are_grouped() -> None:
    """Three writes are requested during another one. They form one group."""
    scheduler = Scheduler()
    assert scheduler.idle
    scheduler.queued.append(write(1))
    assert not scheduler.idle, "it waits to be written"
    assert tokens(scheduler.next_group()) == [1]
    for token in (2, 3, 4):
        scheduler.queued.append(write(token))
        assert scheduler.next_group() == [], "one group is under way at a time"
    assert scheduler.written() == (1, [])
    assert tokens(scheduler.next_group()) == [2, 3, 4]
    assert scheduler.next_group() == []
    assert scheduler.written() == (4, [])
    assert scheduler.idle
    assert scheduler.next_group() == [], "there is nothing to write"


def test_message_waits_for_its_write() -> None:
    """Each message leaves after the group that contains its write, and not after an earlier one."""
    scheduler = Scheduler()
    scheduler.queued.append(write(1))
    scheduler.queued.append(write(2))
    scheduler.next_group()
    scheduler.queued.append(write(3))
    held = [send(1), send(2), send(2), send(3)]
    assert not any(scheduler.may_leave(message) for message in held)
    token, released = scheduler.written()
    assert token == 2
    assert released == held[:3], "in their order"
    assert scheduler.next_group()
    assert scheduler.written() == (3, [held[3]])
    assert scheduler.may_leave(send(3)), "what is durable stays so"
    assert not scheduler.may_leave(send(4)), "a write that is not even asked for yet"


def test_10_2_1_independent_message_is_sent_immediately() -> None:
    """A leader's AppendEntries does not wait for its own disk or for waiting writes."""
    scheduler = Scheduler()
    scheduler.queued.append(write(1))
    scheduler.next_group()
    assert not scheduler.may_leave(send(1))
    assert scheduler.may_leave(send(None))


@given(st.lists(st.sampled_from(["persist", "send", "send now", "write", "written"]), max_size=60))
def test_writes_and_messages_keep_order(
    steps: list[str],
) -> None:
    scheduler = Scheduler()
    token = durable = 0
    writing: list[WriteToken] = []
    written: list[WriteToken] = []
    left: list[WriteToken] = []
    sent: list[WriteToken] = []
    for step in [*steps, "written", "write", "written"]:
        if step == "persist":
            token += 1
            scheduler.queued.append(write(token))
        elif step == "send" and token:
            sent.append(token)
            if scheduler.may_leave(send(token)):
                assert token <= durable, "no message leaves before its write"
                left.append(token)
        elif step == "send now":
            assert scheduler.may_leave(send(None))
        elif step == "write":
            writing += tokens(scheduler.next_group())
        elif step == "written" and writing:
            durable, released = scheduler.written()
            written += writing
            assert durable == writing[-1]
            writing = []
            assert all((message.after or 0) <= durable for message in released)
            left += [message.after or 0 for message in released]
    assert written == list(range(1, token + 1))
    assert left == sent
    assert scheduler.idle
