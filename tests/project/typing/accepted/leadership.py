"""A job that runs on the leader, in a task and in a thread."""

from __future__ import annotations

from typing import assert_type

from totora import Entry, Leader, Leading, MemberStatus, Node, Requests, SqliteMachine, command


async def in_a_task(node: Node[str]) -> None:
    async with node.leading() as lead:
        assert_type(lead, Leading[str, object])
        assert_type(await lead.propose("a"), Entry[str])
        assert_type(lead.token, int)
    async for leader in node.leaders():
        assert_type(leader.members, tuple[MemberStatus, ...])


def in_a_thread(requests: Requests[str]) -> None:
    with requests.leading() as lead:
        assert_type(lead.lost.wait(0.5), bool)
    for leader in requests.leaders():
        assert_type(leader, Leader)


class Shop(SqliteMachine):
    @command
    def restock(self, item: str) -> int:
        return len(item)


async def with_any_types(lead: Leading, shop: Shop) -> None:
    assert_type(await shop.restock.through(lead)("pear"), int)
    assert_type(shop.restock.through(lead).using(key="once").wait("pear"), int)


async def with_a_machine(node: Node[str, int], shop: Shop) -> None:
    async with node.leading() as lead:
        assert_type(await lead.apply("a"), int)
        assert_type(node.wait(lead.apply, "a"), int)
        await with_any_types(lead, shop)
