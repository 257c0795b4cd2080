"""Measure the everyday jobs of a large Django site on three nodes, beside a plain SQLite file in WAL mode.

    python -m bench.large_site [--megabytes 100,1000] [--rows 100000]

Each megabyte of the forum has 1,000 posts, 2,000 votes and 100 topics. Its other 97 tables are empty.
A run needs up to 15 times that size on the disk. All
settings have their defaults. Django's jobs also run on the file. The others are compared with the quickest of three copies
of the file with SQLite's backup. They include the start of Python, which makes their growth look smaller.

Prints a JSON line for each job and size, and exits with 1 if a job or a read fails.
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

from __future__ import annotations

import json
import shutil
import sqlite3
import subprocess
import sys
import time
from collections.abc import Generator, Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Final, TypeAlias

from bench.harness.folders import ROOT, scratch
from bench.harness.options import argument_parser, numbers
from bench.harness.output import emit
from bench.harness.usage import peak_mib, reset_peaks
from bench.systems.forum.nodes import SERVICE, TIMEOUT_S, Nodes, environment

__all__ = ["main"]

Figures: TypeAlias = dict[str, float]
Results: TypeAlias = Iterator[tuple[str, Figures]]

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


def move(file: Path, nodes: Nodes) -> Results:
    adopt = "restore", file, "--objects", SERVICE, "--data", "{data}", "--nodes", nodes.listed, "--write"
    with measuring(nodes) as figures:
        nodes.totora_for([1], *adopt)
    yield "adoption", figures
    nodes.totora_for([2, 3], *adopt)
    with measuring(nodes) as figures:
        nodes.run(1, 2, 3)
    yield "first start", figures


def use(file: Path, nodes: Nodes, rows: int) -> Results:
    for name, run, words in (
        ("iterator()", run_job, ["iterate"]),
        ("data migration", run_beside_reads, ["migrate_data", str(rows)]),
        ("rebuilt table", run_beside_reads, ["rebuild"]),
    ):
        plain, figures = run(file, None, *words), run(file, nodes, *words)
        if figures.get("rows") != plain.get("rows"):
            raise RuntimeError(f"{name} has {figures['rows']} rows, but {plain['rows']} with the file")
        yield name, figures | {f"file_{key}": value for key, value in plain.items()}


def operate(file: Path, nodes: Nodes, posts: int) -> Results:
    folder = file.parent
    with measuring(nodes) as figures:
        nodes.totora("backup", folder / "backup")
    yield "backup", figures

    # A deploy ends with snapshots. Node 3 needs none, because it is replaced.
    nodes.totora_for([1, 2], "snapshot", "--timeout", TIMEOUT_S)
    nodes.totora("members", "remove", 3)
    nodes.kill(3)
    shutil.rmtree(nodes.data(3))
    with measuring(nodes) as figures:
        nodes.run(3)
        nodes.term()  # This waits until the node answers.
        nodes.totora("members", "add", 3, nodes.addresses[3], "--timeout", TIMEOUT_S)
    yield "new member", figures

    nodes.kill_all()
    with Nodes(folder / "restored", 1) as new:
        node = "--id", 1, "--data", new.data(1), "--address", new.addresses[1]
        with measuring(new) as figures:
            new.totora("restore", folder / "backup", *node, "--write")
            new.run(1)
        if run_job(file, new, "count_posts")["rows"] != posts:
            raise RuntimeError("the restored node lacks posts")
    yield "restore", figures


def measure(folder: Path, megabytes: int, rows: int) -> Results:
    file, posts = folder / "site.db", megabytes * POSTS_PER_MB
    run_job(file, None, "fill", posts)
    copy = min((measure_copy(file) for _ in range(3)), key=lambda each: each["file_seconds"])
    with Nodes(folder / "cluster", 3) as nodes:
        yield from ((name, figures | copy) for name, figures in move(file, nodes))
        yield from use(file, nodes, rows)
        yield from ((name, figures | copy) for name, figures in operate(file, nodes, posts))


def main(arguments: list[str] | None = None) -> int:
    parser = argument_parser(__doc__, folder=True)
    parser.add_argument("--megabytes", type=numbers, default=[100, 1_000], help="the sizes of the file")
    parser.add_argument("--rows", type=int, default=100_000, help="how many posts the data migration saves")
    options = parser.parse_args(arguments)
    first_ratios: dict[str, float] = {}
    failed_reads = 0.0
    for megabytes in options.megabytes:
        with scratch(options.folder) as folder:
            for name, figures in measure(folder.resolve(), megabytes, options.rows):
                ratio = figures["seconds"] / figures["file_seconds"]
                growth = ratio / first_ratios.setdefault(name, ratio)
                emit(job=name, megabytes=megabytes, ratio=ratio, growth=growth, **figures)
                failed_reads += figures.get("failed_reads", 0)
    return int(failed_reads > 0)


if __name__ == "__main__":
    sys.exit(main())
