"""The program with which an old release has stored its checksums."""

WRITE = """
import asyncio, sys
from tests.classes.transactions.stock import node, program

async def main():
    async with node("once", objects := program("once"), sys.argv[1], {1: ("127.0.0.1", int(sys.argv[2]))}):
        await objects[0].fill(0, 1_000, 8)

asyncio.run(main())
"""
