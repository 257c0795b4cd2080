"""The main figures, and the sentences about them in the README and on the performance page."""

from __future__ import annotations

from collections.abc import Sequence
from statistics import median
from typing import Final, NamedTuple

from bench.harness.loads import Load
from bench.report.markdown import listed, paragraph, with_trial_warning
from bench.report.results import Results, Samples
from bench.report.shop import shop_sentence
from bench.report.web_workers import most_workers
from bench.systems.web.servers import LEASED

__all__ = ["BUSY", "LIBRARIES", "Comparison", "MainFigures", "headline", "main_figures", "opening"]

BUSY: Final = str(Load("node", 16, 1024))
DATABASES: Final = ("PostgreSQL", "Redis")
LIBRARIES: Final = ("etcd's raft", "hashicorp/raft", "PySyncObj")
"""raft-rs is left out, because its rate with concurrent requests varies too much between short rounds."""


class Comparison(NamedTuple):
    """One figure of totora, and of the other systems that were measured. It is a time in ms, or a rate."""

    title: str
    is_time: bool
    own: Samples
    others: dict[str, Samples]

    def verdict(self) -> str:
        """Return the end of a sentence that has named totora's figure."""
        unit, less, more = (" ms", "faster", "slower") if self.is_time else ("", "fewer", "more")
        groups: dict[str, list[str]] = {}
        for name, theirs in self.others.items():
            if not self.own.differs_from(theirs):
                relation = "no clear difference from"
            else:
                relation = f"{less if median(self.own) < median(theirs) else more} than"
            groups.setdefault(relation, []).append(f"{name} ({theirs.median}{unit})")
        parts = [f"{relation} {listed(names)}" for relation, names in groups.items()]
        return f": {'; '.join(parts)}." if parts else "."


class MainFigures(NamedTuple):
    latency: Comparison
    writes: Comparison
    reads: Comparison
    lease_reads: Comparison
    log: Comparison
    failover: Comparison


def main_figures(results: Results) -> MainFigures:
    def compare(title: str, case: str, field: str, systems: Sequence[str], **where: object) -> Comparison:
        """systems: the first one is totora."""
        own, *others = (results[case].samples(field, system=name, **where) for name in systems)
        measured = {name: samples for name, samples in zip(systems[1:], others, strict=True) if samples}
        return Comparison(title, field.endswith("_ms"), own, measured)

    def web(title: str, field: str, call: str, workers: int, own: str = "totora") -> Comparison:
        where = {"call": call, "workers": workers, "style": "blocking", "link": "plain"}
        return compare(title, "web_workers", field, (own, *DATABASES), **where)

    many = most_workers(results)
    return MainFigures(
        web("One write of a web worker, ms", "p50_ms", "write", 1),
        web(f"Writes per second, {many} workers", "per_s", "write", many),
        web(f"Reads per second, {many} workers", "per_s", "read", many),
        web(f"Lease reads per second, {many} workers", "per_s", "read", many, LEASED),
        compare("Log entries per second", "compare", "per_s", ("totora", *LIBRARIES), load=BUSY),
        compare("Failover after kill -9, ms", "failover", "failover_ms", ("totora", "PySyncObj", "etcd")),
    )


def _sentence(figure: Comparison, text: str, subject: str, *, compares: bool = True) -> str:
    """text: has `{}` for totora's figure. subject: what the figure is, for a run that lacks it."""
    if not figure.own:
        return f"{subject} was not measured in this run."
    return text.format(figure.own.median) + (figure.verdict() if compares else ".")


def opening(results: Results) -> str:
    """The chart, and a sentence for each main figure."""
    figures, many = main_figures(results), most_workers(results)
    sentences = [
        _sentence(
            figures.latency,
            "A [write through `Service`](#web-workers) takes {} ms",
            "The time of a [write through `Service`](#web-workers)",
        ),
        _sentence(
            figures.writes,
            f"With {many} web workers, totora answers {{}} writes per second",
            "The rate of writes from web workers",
        ),
        _sentence(
            figures.reads,
            f"With {many} web workers, it answers {{}} reads per second, each confirmed by a majority",
            "The rate of reads from web workers",
        ),
        _sentence(
            figures.lease_reads,
            "With [a lease](guide/guarantees.md#lease-reads), which keeps reads current unless a clock stops "
            "or drifts by more than 10 %, it answers {} per second",
            "The rate of [lease reads](guide/guarantees.md#lease-reads)",
        ),
        _sentence(
            figures.log,
            "[The log](#other-raft-libraries) commits {} small entries per second with 1,024 in flight",
            "The rate of [the log](#other-raft-libraries)",
        ),
        _sentence(
            figures.failover,
            "[Failover](#failover) after `kill -9` of the leader takes {} ms",
            "[Failover](#failover)",
        ),
    ]
    image = "![A bar chart of the figures that the next six sentences give](performance.svg)"
    warning = [with_trial_warning(results, "")] if results.is_trial else []
    items = "\n".join(paragraph(f"* {sentence}", indent="  ") for sentence in sentences)
    return "\n\n".join([image, *warning, items])


def headline(results: Results) -> str:
    """The four figures for the README."""
    figures = main_figures(results)
    sentences = [
        _sentence(
            figures.log,
            "The log commits {} small entries per second, with 1,024 in flight",
            "The rate of the log",
            compares=False,
        ),
        _sentence(
            figures.latency,
            "A command of a transactional class that changes one counter takes {} ms",
            "The time of a command",
            compares=False,
        ),
        shop_sentence(results),
        _sentence(
            figures.failover,
            "A new leader answers {} ms after `kill -9`, and 1 to 2 s after a host loses power",
            "Failover",
            compares=False,
        ),
    ]
    method = (
        "`make bench` measures [these figures](docs/performance.md). Three nodes sync every write to disk, "
        f"and share {results.hardware} with their callers."
    )
    items = "\n".join(paragraph(f"* {sentence}", indent="  ") for sentence in sentences)
    return "\n\n".join([with_trial_warning(results, method), items])
