"""Checks which SQLite `deploy/install_python.py` takes from a channel of empty packages, with the real py-rattler."""

import io
import json
import os
import subprocess
import tarfile
import tempfile
from pathlib import Path
from typing import Final

from tests.deploy.hosts.machines import say
from tests.deploy.page import DEPLOY

CASES: Final = {
    ("3.54.1-plain", "3.54.1-icu"): "3.54.1-plain",
    ("3.53.4-plain", "3.54.1-icu"): "3.54.1-icu",
}
"""The builds of SQLite in a channel, of which the last ranks highest, and the build that the installer must take."""


def add_package(folder, name, version, build, number, depends, files):
    """Write a package with these empty files. Returns its entry in the index of the channel."""
    record = {"name": name, "version": version, "build": build, "build_number": number, "depends": depends}
    paths = {"paths_version": 1, "paths": [{"_path": each, "path_type": "hardlink"} for each in files]}
    contents = {"info/index.json": json.dumps(record), "info/paths.json": json.dumps(paths)}
    archive = folder / f"{name}-{version}-{build}.tar.bz2"
    with tarfile.open(archive, "w:bz2") as tar:
        for path, text in (contents | dict.fromkeys(files, "")).items():
            member = tarfile.TarInfo(path)
            member.size = len(text)
            tar.addfile(member, io.BytesIO(text.encode()))
    return {archive.name: record | {"subdir": "noarch"}}


def write_channel(folder, builds):
    folder.mkdir(parents=True)
    packages = add_package(folder, "python", "3.15.1", "0", 0, ["libsqlite"], ["bin/python", "ssl/cert.pem"])
    packages |= add_package(folder, "icu", "78.3", "0", 0, [], [])
    for number, name in enumerate(builds):
        version, build = name.split("-")
        depends = ["icu"] if build == "icu" else []
        packages |= add_package(folder, "libsqlite", version, build, number, depends, [f"lib/{name}"])
    (folder / "repodata.json").write_text(json.dumps({"info": {"subdir": "noarch"}, "packages": packages}))


def check_installer():
    for builds, expected in CASES.items():
        with tempfile.TemporaryDirectory() as name:
            folder = Path(name)
            write_channel(folder / "channel/noarch", builds)
            ended = subprocess.run(
                ["/usr/bin/python3", DEPLOY / "install_python.py", folder, "3.15", folder / "channel"],
                cwd=folder,
                env={"PYTHONPATH": f"{os.environ['HOSTS_CACHE']}/installer"},
                capture_output=True,
                text=True,
                check=False,
            )
            assert [each.name for each in folder.glob("3.15.1-*/lib/*")] == [expected], ended.stderr
            assert ("library ICU" in ended.stderr) == expected.endswith("icu")
    say("installer: passed")
