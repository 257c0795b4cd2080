"""Runs the same test through a node and through a client."""

from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager

import pytest

from support.ports import free_addresses
from tests.machinery.nodes import QUICK
from totora import Client, Node
from totora.facade.log_api import LogApi

KINDS = pytest.mark.parametrize("kind", ["node", "client"])


@asynccontextmanager
async def open_api(kind: str) -> AsyncGenerator[LogApi[bytes]]:
    nodes = free_addresses(1)
    async with Node(1, nodes, entry_type=bytes, settings=QUICK, data_dir=":memory:") as node:
        if kind == "node":
            yield node
        else:
            async with Client(nodes, entry_type=bytes) as client:
                yield client
