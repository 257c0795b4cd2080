"""The table of addresses: what happens, how the nodes list themselves, the transport, and which nodes run the last release."""

import os
import sys
from itertools import product

import pytest

from support.waiting import HANG_S
from tests.machinery.certificates import Authority
from tests.released.release import RELEASES, data, programs
from tests.surroundings.installed import running
from tests.surroundings.test_table import needs_namespaces

pytestmark = [pytest.mark.slow, *needs_namespaces()]

REQUIRED = ["restarts any tcp", "grow name udp", "grow proxy tls", "grow any own"]
USUAL = [
    "restarts any6 udp",
    "returns discovery tcp",
    "old_lists name udp",
    "old_lists ipv6 tcp",
    "failed_start ip tcp",
    "unlisted_leader any tcp",
    "copies any tcp",
    "old_copy ip udp",
    "outdated_follower any tcp",
    "name_to_ip name udp",
    "upgrade name udp 1 2 3",
    "repair any tcp",
]


def rows(events, kinds, transports, released=""):
    return [
        " ".join((*each, *released)) for each in product(events.split(), kinds.split(), transports.split())
    ]


ALL = [
    *REQUIRED,
    *USUAL,
    "old_copy any tcp",
    "stored_wildcard any udp",
    "name_follows name udp",
    "slow_lookup name udp",
    *rows("restarts grow returns move old_lists failed_start all_change", "ip name any nat", "tcp udp"),
    *rows("restarts grow", "alias ipv6 any6 debian_bind", "tcp udp"),
    *rows("restarts returns old_lists", "proxy", "tcp tls"),
    *rows("restarts returns old_lists", "name any", "tls own"),
    *rows("restarts", "discovery", "tcp tls"),
    *rows("outdated_join copies", "ip name", "tcp udp"),
    *rows("wrong_move", "ip name", "udp own"),
    *rows("loopback_name", "debian", "tcp udp"),
    *rows("unlisted_leader", "nat proxy", "tcp tls"),
    "repair any udp",
    # These set-ups work if all nodes run the last release, so they must work if some do.
    *rows("grow returns move all_change", "ip", "tcp udp", released="1"),
    *rows("grow returns move all_change", "ip", "tcp udp", released="234"),
    *rows("upgrade", "name", "tcp tls own", released="123"),
]


def case(row):
    marks = [pytest.mark.required] if row in REQUIRED else [] if row in USUAL else [pytest.mark.release]
    return pytest.param(row.split(), id=row.replace(" ", "-"), marks=marks)


@pytest.fixture(scope="module")
def released(tmp_path_factory):
    return programs(tmp_path_factory.mktemp("released"), RELEASES[-1]) / "src"


@pytest.mark.parametrize("row", [case(row) for row in dict.fromkeys(ALL)])
def test_cluster_writes_with_any_node_down_or_names_the_cause(row, released, tmp_path):
    authority = Authority(tmp_path / "tls")
    for name in "client", "node-1", "node-2", "node-3", "node-4":
        authority.files(name)
    if row[0] == "repair":
        data(tmp_path, "4921f23", "wildcard")
    command = ["unshare", "-rnm", sys.executable, "-m", "tests.surroundings.addresses.events", *row]
    # Without RESOLV_MULTI, some systems give only the first address that the hosts file has for a name.
    variables = {
        "RELEASED": str(released),
        "RESOLV_MULTI": "on",
        "PATH": f"{os.environ['PATH']}:/usr/sbin:/sbin",
    }
    try:
        with running(command, tmp_path, **variables) as process:
            assert process.wait(9 * HANG_S) == 0, (tmp_path / "output").read_text()
    finally:
        for log in sorted(tmp_path.glob("*.log")):
            sys.stderr.write(f"--- {log.name}\n{log.read_text()}")
