"""Measure the everyday jobs of a large Django site on three nodes, beside a plain SQLite file in WAL mode.

    python -m bench.large_site [--megabytes 400,4000] [--rows 100000] [--skip JOB...]

Each megabyte of the forum has 1,000 posts, 2,000 votes and 100 topics. Its other 97 tables are empty.
A run needs up to 15 times that size on the disk. All settings have their defaults, but `compare`, `snapshot` and
`members add` may take an hour, as in the scripts of `deploy/`. Django's jobs also run on the file, and `iterator()` reads at
most a million posts. The other jobs are compared with the quickest of three copies of the file with SQLite's backup. They
include the start of Python, which makes their growth look smaller. The verification, the export and the restore read the
file of the job `backup`.

Prints a JSON line for each job and size. It continues after a job or a read has failed, and then exits with 1.
Names that begin with file_ are of the plain file.

    seconds       the job itself. Adoption is that of one host, and a restore includes the start of its node
    all_nodes_s   until the followers have repeated it too. All nodes share this machine
    ratio         seconds / file_seconds
    growth        that ratio, divided by the one at the first size. At 1, the job grows as it does with the file
    commit_s      Django's commit of a migration, which includes the COMMIT of SQLite on the leader
    read_wait_s   the longest wait for a row of another table, which is read every 20 ms until all nodes have the
                  migration. A read that fails is repeated, and counts in failed_reads
    client_mib, node_mib   the peak memory of Django, and of the largest node
"""

import json
import shutil
import sqlite3
import subprocess
import sys
import time
from collections.abc import Callable, Generator, Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Final

from bench.harness.folders import ROOT, scratch
from bench.harness.options import argument_parser, numbers
from bench.harness.output import emit, reporting_failure
from bench.harness.usage import peak_mib, reset_peaks
from bench.systems.forum.nodes import SERVICE, TIMEOUT_S, Nodes, environment

__all__ = ["main"]

type Figures = dict[str, float]
type Results = Iterator[tuple[str, Figures]]

POSTS_PER_MB: Final = 1_000


@contextmanager
def django_job(file: Path, nodes: Nodes | None, *words: object) -> Generator[subprocess.Popen[bytes]]:
    """nodes: None: it uses the file."""
    command = [sys.executable, "-m", "bench.systems.forum.jobs", str(file), *map(str, words)]
    variables = environment(file.parent) | ({} if nodes is None else {"TOTORA_NODES": nodes.listed})
    with subprocess.Popen(
        command, cwd=ROOT, env=variables, stdin=subprocess.PIPE, stdout=subprocess.PIPE
    ) as job:
        try:
            yield job
        finally:
            job.kill()


def figures_of(job: subprocess.Popen[bytes]) -> Figures:
    printed, _ = job.communicate(timeout=TIMEOUT_S)
    if job.returncode:
        raise subprocess.CalledProcessError(job.returncode, job.args)
    return dict(json.loads(printed))


def run_job(file: Path, nodes: Nodes | None, *words: object) -> Figures:
    with django_job(file, nodes, *words) as job:
        if nodes is None:
            return figures_of(job)
        first_term = nodes.term()
        with measuring(nodes) as figures:
            own = figures_of(job)
            ended_s = time.monotonic()
    all_nodes_s = own["seconds"] + time.monotonic() - ended_s
    return figures | own | {"all_nodes_s": all_nodes_s, "elections": nodes.term() - first_term}


def run_beside_reads(file: Path, nodes: Nodes | None, *words: object) -> Figures:
    with django_job(file, nodes, "read") as reader:
        assert reader.stdout is not None, "it is a pipe"
        reader.stdout.readline()
        figures = run_job(file, nodes, *words)
        return figures_of(reader) | figures


@contextmanager
def measuring(nodes: Nodes) -> Generator[Figures]:
    """The time until the block has ended and all nodes are ready, and their memory."""
    figures: Figures = {}
    reset_peaks(nodes.pids)
    began_s = time.monotonic()
    yield figures
    nodes.wait_until_applied()
    figures["seconds"] = time.monotonic() - began_s
    if nodes.running:
        figures["node_mib"] = peak_mib(nodes.pids)


def measure_copy(file: Path) -> Figures:
    copy, began_s = file.with_name("copy.db"), time.monotonic()
    with closing(sqlite3.connect(file)) as source, closing(sqlite3.connect(copy)) as target:
        source.backup(target)
    figures = {"file_seconds": time.monotonic() - began_s, "file_mb": copy.stat().st_size / 1e6}
    copy.unlink()
    return figures


def side_by_side(figures: Figures, plain: Figures) -> Figures:
    """Add the figures of the plain file to those of the nodes."""
    if figures.get("rows") != plain.get("rows"):
        raise RuntimeError(f"the job has {figures['rows']} rows, but {plain['rows']} with the file")
    return figures | {f"file_{key}": value for key, value in plain.items()}


class Site:
    """The jobs at one size. Each returns its figures, and they run in the order of `JOBS`."""

    def __init__(self, file: Path, nodes: Nodes, posts: int, rows: int) -> None:
        self._file, self._nodes, self._posts, self._rows = file, nodes, posts, rows
        self._backup = file.with_name("backup")

    def _adopt(self, ids: list[int]) -> None:
        options = "--objects", SERVICE, "--data", "{data}", "--nodes", self._nodes.listed, "--write"
        self._nodes.totora_for(ids, "restore", self._file, *options)

    def adoption(self) -> Figures:
        with measuring(self._nodes) as figures:
            self._adopt([1])
        return figures

    def first_start(self) -> Figures:
        self._adopt([2, 3])
        with measuring(self._nodes) as figures:
            self._nodes.run(1, 2, 3)
        return figures

    def _beside_file(self, run: Callable[..., Figures], *words: object) -> Figures:
        plain = run(self._file, None, *words)
        return side_by_side(run(self._file, self._nodes, *words), plain)

    def iterator(self) -> Figures:
        return self._beside_file(run_job, "iterate")

    def data_migration(self) -> Figures:
        return self._beside_file(run_beside_reads, "migrate_data", self._rows)

    def rebuilt_table(self) -> Figures:
        """This job needs the most disk space, so the plain file is deleted before the nodes begin."""
        plain = run_beside_reads(self._file, None, "rebuild")
        for path in self._file.parent.glob(f"{self._file.name}*"):
            path.unlink()
        figures = run_beside_reads(self._file, self._nodes, "rebuild")
        # SQLite's WAL shrinks only at a later write.
        self._nodes.totora("sql", "--write", "--timeout", TIMEOUT_S, "DELETE FROM forum_vote WHERE id = 1")
        return side_by_side(figures, plain)

    def _command(self, *words: object) -> Figures:
        with measuring(self._nodes) as figures:
            self._nodes.totora(*words)
        return figures

    def backup(self) -> Figures:
        return self._command("backup", self._backup)

    def verification(self) -> Figures:
        return self._command("backup", "--verify", self._backup)

    def export(self) -> Figures:
        """An export from the cluster would first repeat the job `backup`, so this one reads its file."""
        exported = self._file.with_name("exported.db")
        try:
            figures = self._command("export", "--data", self._backup, "--sqlite", exported)
            if run_job(exported, None, "count_posts")["rows"] != self._posts:
                raise RuntimeError("the export lacks posts")
        finally:
            exported.unlink(missing_ok=True)
        return figures

    def comparison(self) -> Figures:
        return self._command("compare", "--timeout", TIMEOUT_S)

    def new_member(self) -> Figures:
        nodes = self._nodes
        # A deploy ends with snapshots. Node 3 needs none, because it is replaced.
        nodes.totora_for([1, 2], "snapshot", "--timeout", TIMEOUT_S)
        nodes.totora("members", "remove", 3)
        nodes.kill(3)
        shutil.rmtree(nodes.data(3))
        with measuring(nodes) as figures:
            nodes.run(3)
            nodes.term()  # This waits until the node answers.
            nodes.totora("members", "add", 3, nodes.addresses[3], "--timeout", TIMEOUT_S)
        return figures

    def restore(self) -> Figures:
        self._nodes.kill_all()
        for id in self._nodes.addresses:
            shutil.rmtree(self._nodes.data(id), ignore_errors=True)
        with Nodes(self._file.with_name("restored"), 1) as new:
            node = "--id", 1, "--data", new.data(1), "--address", new.addresses[1]
            with measuring(new) as figures:
                new.totora("restore", self._backup, *node, "--write")
                new.run(1)
            if run_job(self._file, new, "count_posts")["rows"] != self._posts:
                raise RuntimeError("the restored node lacks posts")
        return figures


JOBS: Final[dict[str, Callable[[Site], Figures]]] = {
    "adoption": Site.adoption,
    "first start": Site.first_start,
    "iterator()": Site.iterator,
    "data migration": Site.data_migration,
    "rebuilt table": Site.rebuilt_table,
    "backup": Site.backup,
    "verification": Site.verification,
    "export": Site.export,
    "comparison": Site.comparison,
    "new member": Site.new_member,
    "restore": Site.restore,
}

NEEDED_BY_ALL: Final = "adoption", "first start"


def measure(folder: Path, megabytes: int, rows: int, names: list[str]) -> Results:
    """Yield the figures of each job as soon as it has ended. A failed job is reported, and yields nothing."""
    file, posts = folder / "site.db", megabytes * POSTS_PER_MB
    run_job(file, None, "fill", posts)
    copy = min((measure_copy(file) for _ in range(3)), key=lambda each: each["file_seconds"])
    with Nodes(folder / "cluster", 3) as nodes:
        site = Site(file, nodes, posts, rows)
        for name in names:
            figures: Figures = {}
            with reporting_failure(f"{name} with {megabytes} MB"):
                figures = JOBS[name](site)
            if figures:
                yield name, figures if "file_seconds" in figures else figures | copy
                continue
            for id in nodes.running:
                print(f"the log of node {id} ends with:\n{nodes.stderr(id)[-2_000:]}", file=sys.stderr)
            if name in NEEDED_BY_ALL:
                return


def main(arguments: list[str] | None = None) -> int:
    parser = argument_parser(__doc__, folder=True)
    parser.add_argument("--megabytes", type=numbers, default=[400, 4_000], help="the sizes of the file")
    parser.add_argument("--rows", type=int, default=100_000, help="how many posts the data migration saves")
    optional = [name for name in JOBS if name not in NEEDED_BY_ALL]
    parser.add_argument(
        "--skip", nargs="+", choices=optional, default=[], metavar="JOB", help="leave these out"
    )
    options = parser.parse_args(arguments)
    names = [name for name in JOBS if name not in options.skip]
    first_ratios: dict[str, float] = {}
    good_jobs = 0
    for megabytes in options.megabytes:
        with scratch(options.folder) as folder:
            for name, figures in measure(folder.resolve(), megabytes, options.rows, names):
                ratio = figures["seconds"] / figures["file_seconds"]
                growth = ratio / first_ratios.setdefault(name, ratio)
                emit(job=name, megabytes=megabytes, ratio=ratio, growth=growth, **figures)
                good_jobs += not figures.get("failed_reads")
    return int(good_jobs < len(names) * len(options.megabytes))


if __name__ == "__main__":
    sys.exit(main())
