"""Runs modules of Django's own tests with the backend: `python -m tests.django.suite [LABEL...]`, or `make test-django`.

They come from the source distribution of the installed Django, which is downloaded into build/django.
"""

import re
import subprocess
import sys
import tarfile

import django

from tests.cli.shell import environment
from tests.machinery.pages import ROOT

GROUPS = (
    "basic queries lookup delete fixtures",
    "aggregation expressions expressions_window db_functions timezones",
    "transactions transaction_hooks async sessions_tests",
    "admin_views.test_actions admin_views.tests.AdminViewBasicTest",
    "schema migrations.test_operations constraints indexes model_fields.test_generatedfield",
    "backends",
)
"""Each gets a process, because Django first creates the tables of all its modules."""

FOLDER = ROOT / "build/django"


def source():
    found = FOLDER / f"django-{django.__version__}"
    if not found.exists():
        FOLDER.mkdir(parents=True, exist_ok=True)
        pins = re.findall(
            r"^django==.*\n(?: .*\n)+", (ROOT / "requirements/dev.txt").read_text(), re.MULTILINE
        )
        (FOLDER / "pins.txt").write_text("".join(pins))
        download = (
            "pip --disable-pip-version-check download --quiet --no-deps --no-binary django --require-hashes"
        )
        subprocess.run([sys.executable, "-m", *download.split(), "-r", "pins.txt"], cwd=FOLDER, check=True)
        with tarfile.open(f"{found}.tar.gz") as archive:
            archive.extractall(FOLDER / "unpacking")
        (FOLDER / "unpacking" / found.name).rename(found)
    return found


def passes(labels):
    print(*labels, flush=True)
    command = [
        sys.executable,
        "runtests.py",
        "--settings",
        "tests.django.suite_settings",
        "--parallel",
        "1",
        *labels,
    ]
    return (
        subprocess.run(
            command, cwd=source() / "tests", env=environment(PYTHONPATH=str(ROOT)), check=False
        ).returncode
        == 0
    )


if __name__ == "__main__":
    groups = [sys.argv[1:]] if sys.argv[1:] else map(str.split, GROUPS)
    if failed := [label for labels in groups if not passes(labels) for label in labels]:
        sys.exit(f"error: tests have failed among {' '.join(failed)}")
