"""Follows the tutorial in a shell: runs its counter on three nodes, and kills one and then all with `kill -9`."""

import re

import pytest

from support.waiting import eventually_in_thread
from tests.machinery.pages import Terminal, block, guide, with_free_ports

pytestmark = pytest.mark.slow

PAGE = guide("tutorial")


def test_counter_survives_kill_9(tmp_path):
    code = block(PAGE, "py", "class Counter")
    assert len([line for line in code.splitlines() if line.strip()]) <= 20, "a reader types it"
    (tmp_path / "counter.py").write_text(code.replace("time.sleep(1)", "time.sleep(0.1)"))
    blocks = re.findall(r"^```sh\n(.*?)^```$", with_free_ports(PAGE), re.MULTILINE | re.DOTALL)
    start_all, kill_one, start_one, kill_all, clean_up = blocks

    def numbers(hosts="123"):
        text = "".join(path.read_text() for path in tmp_path.glob(f"[{hosts}].log"))
        return [int(number) for number in re.findall(r"the counter is at (\d+)\n", text)]

    def continue_to_count(hosts):
        before = max(numbers(), default=0)
        eventually_in_thread(
            f"hosts {hosts} count", lambda: all(max(numbers(id), default=0) > before + 5 for id in hosts)
        )

    with Terminal(tmp_path) as terminal:
        for commands, hosts in (start_all, "123"), (kill_one, "13"), (start_one, "123"), (kill_all, "123"):
            terminal.run(commands)
            continue_to_count(hosts)
        counted = numbers()
        assert len(set(counted)) == len(counted), "no number twice"
        terminal.run(clean_up)
    assert list((tmp_path / "data").iterdir()) == []
