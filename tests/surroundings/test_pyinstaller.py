"""A program that PyInstaller has bundled works with the option that the manual names."""

import re
import subprocess

import pytest

from support.waiting import HANG_S
from tests.surroundings.installed import (
    BUNDLERS_PACKAGES,
    IN_BUNDLERS_DEBIAN,
    PYINSTALLER,
    ROOT,
    SOURCES,
    needs,
    running,
)

pytestmark = [pytest.mark.slow, *needs("bundler")]

PROGRAM = """
from importlib.resources import files

from totora.sqlite.default import connect, service

assert files("totora.monitoring").joinpath("page.html").read_bytes()
with service.testing():
    db = connect(timeout=45)
    db.execute("CREATE TABLE answers AS SELECT 42")
    print(db.execute("SELECT * FROM answers").fetchall())
    db.close()
"""


def test_bundled_program_runs_a_node(tmp_path):
    option = re.search(r"\| PyInstaller .*`(--.*?)`", (ROOT / "docs/guide/platforms.md").read_text())[1]
    (tmp_path / "program.py").write_text(PROGRAM)
    command = [*PYINSTALLER, *option.split(), "program.py"]
    variables = {"PYINSTALLER_CONFIG_DIR": str(tmp_path), "PYTHONPATH": f"{SOURCES}:{BUNDLERS_PACKAGES}"}
    with running(command, tmp_path, **variables) as bundler:
        assert bundler.wait(8 * HANG_S) == 0, (tmp_path / "output").read_text()
    bundled = [*IN_BUNDLERS_DEBIAN, tmp_path / "dist/program/program"]
    assert subprocess.check_output(bundled, timeout=HANG_S) == b"[(42,)]\n"
