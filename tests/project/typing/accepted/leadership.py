"""A job that runs on the leader, in a task and in a thread."""

from __future__ import annotations

from typing import assert_type

from totora import Leader, Leading, MemberStatus, Node, Requests


async def in_a_task(node: Node[str]) -> None:
    async with node.leading() as lead:
        assert_type(lead, Leading)
        assert_type(lead.token, int)
    async for leader in node.leaders():
        assert_type(leader.members, tuple[MemberStatus, ...])


def in_a_thread(requests: Requests[str]) -> None:
    with requests.leading() as lead:
        assert_type(lead.lost.wait(0.5), bool)
    for leader in requests.leaders():
        assert_type(leader, Leader)
