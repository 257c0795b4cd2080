"""Which interpreter `upload.sh` gives to a release, and how the hosts get it."""

import re

import pytest

from tests.deploy.page import FOR_DJANGO

pytestmark = pytest.mark.slow

UPLOAD = "./upload.sh new ../shop"
DEBIANS = "Python 3.11.2 with SQLite 3.40.1"
RUNNING = "/srv/pythons/3.15.1-abc/bin/python3.15"
INSTALLED = "/srv/pythons/new/bin/python"


@pytest.fixture(autouse=True)
def project(desk):
    (desk.folder.parent / "shop").mkdir()
    desk.write("../shop/requirements.txt", "")
    desk.write("interpreter", RUNNING)


def chosen(desk):
    """Return the interpreter of the new virtual environment, and the versions that were installed."""
    commands = (desk.folder / "commands").read_text()
    (interpreter,) = re.findall(r"'(\S+)' -m venv .venv", commands)
    return interpreter, re.findall(r"install_python.py /srv/pythons (\S+)", commands)


@pytest.mark.parametrize(
    ("running", "file", "options", "installed"),
    [
        ("3.15.1", None, "", None),
        ("3.15.1", "# A comment.\r\n3.15\r\n3.14\r\n", "", None),
        ("3.15.1", "3.15.1", "", None),
        ("3.11.2", "3.11\n", "", None),
        ("3.11.2", None, "", "3.15"),
        ("3.15.1", "3.14\n", "", "3.14"),
        ("3.15.10", "3.15.1\n", "", "3.15.1"),
        ("3.15.1", None, "--newer-python", "3.15"),
    ],
)
def test_running_python_is_kept_unless_another_is_asked_for(desk, running, file, options, installed):
    desk.write("versions-1", f"Python {running} with SQLite 3.40.1")
    if file:
        desk.write("../shop/.python-version", file)
    desk.run(f"{UPLOAD} {options}")
    assert chosen(desk) == ((INSTALLED, [installed]) if installed else (RUNNING, []))


def test_skipped_host_does_not_decide_which_python_is_running(desk):
    desk.write("versions-1-1", DEBIANS)
    desk.run(f"touch skipped-1; {UPLOAD}")
    assert chosen(desk) == (RUNNING, [])


@pytest.mark.parametrize("version", ["", "shop-env", "pypy3.11", "3", "3.15;reboot"])
def test_unknown_version_is_refused_before_any_host_is_contacted(desk, version):
    desk.write("../shop/.python-version", version)
    assert "must begin with a version" in desk.run(UPLOAD, code=1)
    assert not desk.times_of("")


def test_failed_installation_names_the_way_without_the_internet(desk):
    assert "HOST_PYTHON" in desk.run(f"FAILING='1 *install_python*' {UPLOAD} --newer-python", code=1)
    assert not desk.steps("-m venv .venv")


def test_named_interpreter_is_used_unless_the_project_asks_for_another_version(desk):
    desk.write("environment", f"{FOR_DJANGO}HOST_PYTHON=/usr/bin/python3")
    desk.write("versions-named", DEBIANS)
    desk.write("../shop/.python-version", "3.15")
    assert "asks for 3.15" in desk.run(UPLOAD, code=1)
    desk.run(f"rm ../shop/.python-version; {UPLOAD}")
    assert chosen(desk) == ("/usr/bin/python3", [])


@pytest.mark.parametrize("command", [UPLOAD, "./replace.sh 3"])
@pytest.mark.parametrize("sqlite", ["3.46.1", "3.54.1 and ICU"])
def test_host_with_another_sqlite_is_refused(desk, command, sqlite):
    for release in "new", 1:
        desk.write(f"versions-{release}-3", f"Python 3.15.1 with SQLite {sqlite}")
    assert f"SQLite {sqlite} on host 3" in desk.run(command, code=1)
    assert not desk.steps("members")


def test_host_gets_an_interpreter_that_it_lacks_before_the_release(desk):
    desk.run(f"touch python-2; {UPLOAD}")
    python, release = "mkdir /srv/pythons/3.15.1-abc;", "mkdir /srv/releases/new;"
    assert desk.steps(python, release) == [f"1 {release}", f"2 {release}", f"3 {python}", f"3 {release}"]


@pytest.mark.parametrize("folder", ["", "../shop"])
def test_existing_release_gets_no_newer_python(desk, folder):
    assert "needs a new name" in desk.run(f"./upload.sh 1 {folder} --newer-python", code=1)


def test_only_an_upload_takes_the_option_for_a_newer_python(desk):
    assert "the only options" in desk.run("./deploy.sh 2 --newer-python", code=1)
