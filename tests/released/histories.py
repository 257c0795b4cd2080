"""Deploys that release 0.5.0 has accepted. Run with that release, this module saves the disks of one of them."""

import sys
from pathlib import Path

import msgspec

from tests.classes.upgrades.shop import ADDITIONS, ATTRIBUTE, GOLD, NOTE, OLD, run
from tests.classes.upgrades.transactional_edits import changed

LIMIT, FIELD, MEMBER = (ADDITIONS[each] for each in ("an attribute", "a field", "an enum member"))
WIDE = changed(
    OLD,
    GOLD,
    NOTE,
    {
        "cents: int": "cents: int | None",
        "rows: Table": "rows: dict",
        ATTRIBUTE: ATTRIBUTE + "    notes: Table[int, str]\n",
        "dict[Tier, int]": "dict[str, str]",
    },
)
REMOVED = changed(OLD, {"@dataclass\nclass Row": "@evolved(removed={'note': 2})\n@dataclass\nclass Row"})
ALL = 1, 2, 3
HISTORIES = {
    "split": [(LIMIT, ALL), (OLD, [2]), (LIMIT, [2])],
    "edits without marks": [(WIDE, ALL), (OLD, ALL)],
    "removed field": [(FIELD, ALL), (REMOVED, ALL), (REMOVED, [2])],
    "field taken back": [(FIELD, ALL), (OLD, ALL)],
    "member taken back": [(MEMBER, ALL), (OLD, ALL)],
}
"""Each release with the nodes that start it. The first one stores its addition."""


def save(name, path):
    (first, _), *later = HISTORIES[name]
    files = []

    async def scenario(cluster):
        await cluster.start(first, *ALL)
        await cluster.lead(1)
        await cluster.shop().use()
        for source, ids in later:
            await cluster.start(source, *ids)
            await cluster.world.sleep(10)
        await cluster.world.stop_all()
        files[:] = [
            {name: each.data for name, each in host.disk.names.items()} for host in cluster.hosts.values()
        ]

    run(scenario, first if first is WIDE else OLD)
    Path(path).write_bytes(msgspec.msgpack.encode(files))


if __name__ == "__main__":
    save(*sys.argv[1:])
