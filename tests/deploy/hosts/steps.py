"""The steps that several runs share."""

import re

from support.waiting import eventually_in_thread
from tests.deploy.hosts.load import WAIT_S
from tests.deploy.hosts.machines import DESK, IDS, is_ready, on, say
from tests.deploy.page import NEXT_PAGE, ON_HOSTS
from tests.machinery.pages import block

BACKUPS = "/var/backups/totora"

FOR_TEST = """
ALERT='cat >~root/alert'
WAIT_S=300
UVICORN_TIMEOUT_WORKER_HEALTHCHECK=300
GUNICORN_CMD_ARGS=--timeout=300
CONDA_MIRROR=/share/conda-forge
""" + block(NEXT_PAGE, "ini", "worker.py")
"""Variables for the scripts. The hosts reach neither a service for alerts nor conda-forge, and share a few cores."""


def wait_until_ready(id):
    eventually_in_thread(f"host {id} is ready", lambda: is_ready(id), WAIT_S, every_s=1)


def restore_command(release, more=""):
    """The command of the page, with the answer to its question."""
    command = block(ON_HOSTS, "sh", "restore.sh 3 monday").splitlines()[-1]
    return f"echo yes | {command.replace(' 3 ', f' {release} ')} {more}"


def create_old_server(reader):
    """It is the reader's computer under another name. Its file has a row in the WAL, which the project's file lacks."""
    reader.append("~/.ssh/config", f"Host old.example.com\nHostName 10.0.0.{DESK}\n")
    reader.run("mkdir -p /srv/shop; cp ~/shop/db.sqlite3 /srv/shop")
    steps = (
        "'.dbconfig no_ckpt_on_close on' 'PRAGMA journal_mode = wal' \"UPDATE bookings SET guest = 'Anna'\""
    )
    reader.run(f"sqlite3 /srv/shop/db.sqlite3 {steps}; test -s /srv/shop/db.sqlite3-wal")


def expect_local_reads(load):
    """A browser makes three requests in a row, so its only read may always reach the same host."""

    def confirmations(id):
        metrics = on(id, f"curl -s 10.0.0.{id}:8080/metrics")
        return int(re.search(r"^totora_local_confirmations_total (\d+)", metrics, re.MULTILINE)[1])

    before = {id: confirmations(id) for id in IDS}
    for _ in range(10 * len(IDS)):  # The first read of each worker goes to the leader.
        load.get("/about")
    added = [confirmations(id) - before[id] for id in IDS]
    say(f"of 10 requests each, the hosts have confirmed {added}")
    assert all(added)
