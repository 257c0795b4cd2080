"""The outbox and the expiring holds, on three real nodes whose leader is killed."""

import re
from collections import defaultdict
from math import inf

import pytest

from examples.outbox_service import Seats
from support.waiting import HANG_S, eventually_in_thread
from tests.cli.shell import python, running_cluster
from tests.examples.process import ROOT
from tests.machinery.pages import Terminal
from totora import Client, Settings

pytestmark = pytest.mark.slow

RECORDING = """
import asyncio, os
from pathlib import Path
from examples import outbox_service
from examples.outbox_service import service

FOLDER = Path(__file__).parent

async def send(id, text):
    with open(FOLDER / "mails", "a") as mails:
        print(id, text, file=mails)
    while (FOLDER / "stalled").exists():    # The receiver has the mail, but the job does not learn that.
        await asyncio.sleep(0.01)

outbox_service.send, outbox_service.SEND_TIMEOUT_S = send, None
"""


def test_no_mail_or_expiry_is_lost_with_the_leader(tmp_path, monkeypatch):
    (tmp_path / "recording.py").write_text(RECORDING)
    mails, stalled = tmp_path / "mails", tmp_path / "stalled"
    mails.touch()
    stalled.touch()
    monkeypatch.setenv("PYTHONPATH", str(tmp_path), prepend=":")
    seats, names = Seats(), [f"A{number}" for number in range(10)]
    with (
        running_cluster(
            tmp_path, options=["recording:service"], command="run", long_timeouts=False
        ) as cluster,
        Client(cluster.addresses, machine=seats, settings=Settings(request_timeout_s=HANG_S)),
    ):
        for name in names:
            seats.hold.wait(name, 1)
        unconfirmed = eventually_in_thread("a mail is sent", lambda: mails.read_text().splitlines())[0]
        leader, _ = cluster.leader()
        cluster.kill(leader)
        stalled.unlink()
        eventually_in_thread("the holds expire", lambda: not seats.expired_seats.wait(inf))
        eventually_in_thread("the outbox is empty", lambda: not seats.due_mails.wait(inf))
    lines, ids = mails.read_text().splitlines(), defaultdict(set)
    for id, text in (line.split(" ", 1) for line in lines):
        ids[text].add(id)
    expected = {f"{name} {what}": 1 for name in names for what in ("is held", "has expired")}
    assert {text: len(each) for text, each in ids.items()} == expected
    assert lines.count(unconfirmed) >= 2


def test_command_of_the_docstring_prints_both_mails(tmp_path):
    source = (ROOT / "examples/outbox_service.py").read_text()
    (command,) = re.findall(r"(?ms)^totora run .*?'$", source)
    until_printed = "until grep -q expired out; do sleep 0.1; done"
    with Terminal(tmp_path, PYTHONPATH=str(ROOT)) as terminal:
        out = terminal.run(f"{command.replace('sleep 3', until_printed)} >out; cat out")
    assert re.findall(r"A1 (is held|has expired)", out) == ["is held", "has expired"]


def test_unit_tests_pass(tmp_path):
    options = "-p", "no:cacheprovider", f"--basetemp={tmp_path}"
    ended = python("-m", "pytest", *options, ROOT / "examples/test_outbox_service.py")
    assert "4 passed" in ended.out, ended.out
