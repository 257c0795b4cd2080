"""If another user has left a file in the data directory, the error names it, and its advice works."""

import os
import shutil
import subprocess

import pytest

from support.ports import free_addresses
from support.waiting import HANG_S
from tests.cli.shell import TOTORA, environment, totora

CAN_CHOWN = os.geteuid() == 0 and shutil.which("setpriv")
pytestmark = [pytest.mark.slow] + [pytest.mark.lacks("root and setpriv")] * (not CAN_CHOWN)

UNPRIVILEGED = "setpriv", "--bounding-set=-all", "--inh-caps=-all"
"""Without its capabilities, root must obey permissions like any user."""


def test_error_names_the_file_and_chown(tmp_path):
    data, nodes = tmp_path / "data", "--nodes=1={}:{}".format(*free_addresses(1)[1])
    words = *UNPRIVILEGED, *TOTORA, "run", "totora.sqlite.default:service", "--id=1", nodes, "--data", data

    def write(text):
        with subprocess.Popen(words, env=environment()) as node:
            try:
                assert totora("sql", nodes, f"--timeout={HANG_S}", "--write", text).code == 0
            finally:
                node.terminate()

    write("CREATE TABLE items (name)")
    for name in "", "LOCK", "IDENTITY", "000000000001.log", "SCRIPTS", "machine":
        os.chown(data / name, 65534, -1)
        ended = subprocess.run(
            words, env=environment(), capture_output=True, text=True, timeout=HANG_S, check=False
        )
        assert ended.returncode == 1, ended
        assert str(data / name) in ended.stderr
        assert "chown -R" in ended.stderr
        subprocess.run(["chown", "-R", "0", data], check=True)
    # SQLite reports no PermissionError for this file, and names the database instead.
    (data / "machine/state.sqlite-shm").touch()
    os.chown(data / "machine/state.sqlite-shm", 65534, -1)
    ended = subprocess.run(
        words, env=environment(), capture_output=True, text=True, timeout=HANG_S, check=False
    )
    assert "chown -R" in ended.stderr
    subprocess.run(["chown", "-R", "0", data], check=True)
    write("INSERT INTO items VALUES (1)")
