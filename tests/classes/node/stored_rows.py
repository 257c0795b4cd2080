"""The program with which each release has stored the rows of a class."""

PROGRAM = """
import asyncio, dataclasses, totora

{declaration}
@dataclasses.dataclass
class Row:
    {field}: int = 0

class Rows(totora.Replicated):
    rows: list[Row]

    @totora.command
    def add(self, row: Row) -> int:
        self.rows.append(row)
        return sum(each.{field} for each in self.rows)

async def main():
    settings = totora.Settings(request_timeout_s=60)
    async with totora.Node(1, {nodes}, objects=[rows := Rows()], data_dir="data", settings=settings) as node:
        await rows.add(Row(10))
        await node.snapshot()
        print("sum", await rows.add(Row(1)))

asyncio.run(main())
"""


def first_program(nodes):
    return PROGRAM.format(declaration="", field="paid", nodes=nodes)
