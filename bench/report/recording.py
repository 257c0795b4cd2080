"""Records the output of a benchmark, and the machine and the commit on which it runs."""

import json
import os
import platform
import re
import signal
import sqlite3
import subprocess
import sys
import tempfile
import time
from contextlib import suppress
from importlib import metadata
from pathlib import Path

from bench.harness.folders import ROOT
from bench.harness.rounds import STOLEN_SHARE_MAX
from bench.report.results import Case, Results
from support.postgresql import postgresql_folder

__all__ = ["new_results", "run_case"]


def run_case(arguments: list[str], timeout_s: float) -> Case:
    """Run Python with these arguments. The lines that it prints before a failure or the timeout are kept."""
    case, began_s = Case(" ".join(["python", *arguments])), time.monotonic()
    with tempfile.TemporaryFile("w+", errors="replace") as output:
        process = subprocess.Popen(
            [sys.executable, *arguments], cwd=ROOT, stdout=output, start_new_session=True
        )
        try:
            if code := process.wait(timeout_s):
                case.errors.append(f"exit code {code}")
        except subprocess.TimeoutExpired:
            case.errors.append("timeout")
        finally:
            with suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)  # Its nodes must not disturb the next benchmark.
            process.wait()
        output.seek(0)
        for line in output:
            with suppress(json.JSONDecodeError):  # The line is incomplete, or is no measurement.
                case.lines += [json.loads(line)] if line.startswith("{") else []
    case.errors += case.distinct("error")
    case.seconds = round(time.monotonic() - began_s)
    return case


def new_results(is_trial: bool) -> Results:
    commit = _output("git", "rev-parse", "--short", "HEAD") or "unknown"
    if _output("git", "status", "--porcelain", "src", "support", "bench", ":!bench/results.json"):
        commit += " with changes"
    date = time.strftime("%Y-%m-%d")
    return Results(is_trial, commit, date, _hardware(), _software(), stolen_share_max=STOLEN_SHARE_MAX)


def _output(*command: str) -> str:
    """Return the output of a command. Empty: it is not installed, or failed."""
    try:
        return subprocess.check_output(command, cwd=ROOT, text=True, stderr=subprocess.STDOUT).strip()
    except OSError, subprocess.CalledProcessError:
        return ""


def _hardware() -> str:
    processors = Path("/proc/cpuinfo").read_text()
    model = re.search(r"model name\s*: (.+)", processors)
    memory_gib = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE") / (1 << 30)
    kind = "a virtual machine" if "hypervisor" in processors else "a machine"
    cores = f"{len(os.sched_getaffinity(0))} cores ({model[1] if model else platform.machine()})"
    return f"{kind} with {cores} and {memory_gib:.0f} GiB of memory"


def _software() -> list[str]:
    found = [f"Python {platform.python_version()}", f"SQLite {sqlite3.sqlite_version}"]
    for package in ("msgspec", "uvloop", "PySyncObj", "psycopg", "hiredis", "Django", "SQLAlchemy"):
        with suppress(metadata.PackageNotFoundError):
            found.append(f"{package} {metadata.version(package)}")
    modules = (ROOT / "bench/systems/go/go.mod").read_text()
    for name, module in (
        ("etcd's raft", "go.etcd.io/raft/v3"),
        ("hashicorp/raft", "github.com/hashicorp/raft"),
    ):
        found += [f"{name} {each}" for each in re.findall(rf"{re.escape(module)} v(\S+)", modules)]
    found += [
        f"etcd {version}" for version in re.findall(r"etcd Version: (\S+)", _output("etcd", "--version"))
    ]
    if folder := postgresql_folder():
        version = _output(str(folder / "postgres"), "--version")
        found += [f"PostgreSQL {each}" for each in re.findall(r"\(PostgreSQL\) (\S+)", version)]
    found += [f"Redis {each}" for each in re.findall(r" v=(\S+)", _output("redis-server", "--version"))]
    found += [f"rqlite {each}" for each in re.findall(r"rqlited v?(\S+)", _output("rqlited", "-version"))]
    # The programs of dqlite do not print the version of its library.
    packages = _output("dpkg-query", "--show", "libdqlite*")
    found += [f"dqlite {each}" for each in re.findall(r"libdqlite\d\S*\t([\d.]+)", packages)]
    return found
