"""A change of the members refuses an address that the system reads as octal, as a list of nodes does."""

import asyncio

import pytest

from support.ports import free_addresses
from totora import InvalidRequest, Node


def test_a_node_at_a_short_address_runs_and_refuses_octal_ones():
    (_, port), (_, other_port) = free_addresses(2).values()
    octal = ("127.0.0.010", other_port)

    async def main():
        async with Node(
            1, {1: ("127.1", port)}, entry_type=str, insecure_plaintext=True, data_dir=":memory:"
        ) as node:
            with pytest.raises(InvalidRequest, match=r"as 127\.0\.0\.8"):
                await node.members.add(2, octal)
            with pytest.raises(InvalidRequest, match=r"as 127\.0\.0\.8"):
                await node.members.move({1: octal})

    asyncio.run(main())
