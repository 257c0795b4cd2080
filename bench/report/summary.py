"""The main figures, and the sentences about them in the README and the manual."""

from collections.abc import Sequence
from statistics import median
from typing import Final, NamedTuple

from bench.harness.loads import Load
from bench.report.markdown import listed, paragraph, table, with_trial_warning
from bench.report.results import Case, Results, Samples
from bench.systems.shop.worker import RIVALS

__all__ = [
    "BUSY",
    "LIBRARIES",
    "Comparison",
    "MainFigures",
    "databases",
    "headline",
    "main_figures",
    "opening",
]

BUSY: Final = str(Load("node", 16, 1024))
ONE_CALLER: Final = str(Load("node", 16, 1))
MIX: Final = "answers {} mixed reads and writes per second"
LIBRARIES: Final = ("etcd's raft", "hashicorp/raft", "PySyncObj")
ON_SQLITE: Final = {"rqlite": "rqlite answers {}", "dqlite": "dqlite answers {} with weaker reads"}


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
    log: Comparison
    failover: Comparison
    sqlite_shop: Comparison


def _compare(title: str, case: Case, field: str, systems: Sequence[str], **where: object) -> Comparison:
    """systems: the first one is totora."""
    own, *others = (case.samples(field, system=name, **where) for name in systems)
    measured = {name: samples for name, samples in zip(systems[1:], others, strict=True) if samples}
    return Comparison(title, field.endswith("_ms"), own, measured)


def main_figures(results: Results) -> MainFigures:
    servers, on_sqlite = ("totora", "PySyncObj", "etcd"), ("methods", "psycopg", "dqlite", "rqlite")
    return MainFigures(
        _compare("Log entries per second", results["compare"], "per_s", ("totora", *LIBRARIES), load=BUSY),
        _compare("Failover after kill -9, ms", results["failover"], "failover_ms", servers),
        _compare("Shop on SQLite, calls/s", results["sqlite_shop"], "per_s", on_sqlite, call="mix"),
    )


def _sentence(samples: Samples, subject: str, text: str, end: str = ".") -> str:
    """text: follows the subject, and has `{}` for the figure."""
    if not samples:
        return f"{subject} was not measured in this run."
    return f"{subject} {text.format(samples.median)}{end}"


def _log(results: Results, subject: str, end: str = ".") -> str:
    """The rate depends on how the log is called, so both ways and the latency of one caller stand together."""
    proposed, sent = (
        results["compare"].samples("per_s", system=name, load=BUSY) for name in ("totora", "channels")
    )
    text = "commits {} small entries per second from 1,024 tasks that await `propose` at the leader"
    channels = _sentence(sent, "Through the channels, it", "commits {}, with as many in flight")
    latency = results["compare"].samples("p50_ms", system="totora", load=ONE_CALLER)
    alone = _sentence(latency, "The median latency of a single caller", "is {} ms for each entry")
    return f"{_sentence(proposed, subject, text, end)} {channels} {alone}"


def _other_databases(figure: Comparison) -> str:
    """Return the end of a sentence about a shop."""
    rates = [f"{samples.median} with {name}" for name, samples in figure.others.items() if name in RIVALS]
    parts = [f"Replicated PostgreSQL, whose reads are weaker, answers {listed(rates)}"] if rates else []
    parts += [
        text.format(figure.others[name].median) for name, text in ON_SQLITE.items() if name in figure.others
    ]
    return f". {listed(parts)}." if parts else "."


def _bookings(results: Results) -> list[Samples]:
    """Return the rates of the same transaction through SQLAlchemy, with totora and with PostgreSQL."""
    return [
        results["tickets"].samples("per_s", system=name, call="book") for name in ("connection", "PostgreSQL")
    ]


def databases(results: Results) -> str:
    """The table that compares totora with other databases."""
    shop = main_figures(results).sqlite_shop
    rivals = [shop.others.get(name) for name in ("psycopg", "dqlite", "rqlite")]
    rows = {
        "reads and writes of a shop, with SQLite methods": [shop.own, *rivals],
        "small transactions through SQLAlchemy": [*_bookings(results), None, None],
    }
    pages = [
        results["django_pages"].samples("per_s", system=name, load="mix") for name in ("local", "PostgreSQL")
    ]
    if any(pages):
        rows["Django pages of 20 reads and 10 % writing requests, with local reads"] = [*pages, None, None]
    # rqlite is optional, because neither Debian nor conda-forge has a package of it.
    names = ["totora", "PostgreSQL", "dqlite", *(["rqlite"] if "rqlite" in shop.others else [])]
    rates_table = table(
        ["per second", *names],
        [
            [title, *(each.median if each else "" for each in rates[: len(names)])]
            for title, rates in rows.items()
        ],
    )
    note = (
        "PostgreSQL is replicated too, with weaker reads and isolation. dqlite also has weaker reads. "
        "An empty cell was not measured."
    )
    return "\n\n".join([rates_table, with_trial_warning(results, note)])


def _items(*sentences: str) -> str:
    return "\n".join(paragraph(f"* {sentence}", indent="  ") for sentence in sentences)


def opening(results: Results) -> str:
    """The chart, and a sentence for each main figure."""
    log, failover, shop = main_figures(results)
    items = _items(
        _log(results, "[The log](#the-log)", log.verdict()),
        _sentence(failover.own, "[Failover](#failover) after `kill -9`", "takes {} ms", failover.verdict()),
        _sentence(shop.own, "[A shop on SQLite](#the-shop-on-sqlite)", MIX, _other_databases(shop)),
    )
    image = "![A bar chart of the comparisons in the following list](performance.svg)"
    warning = [with_trial_warning(results, "")] if results.is_trial else []
    return "\n\n".join([image, *warning, items])


def _about(samples: Samples, subject: str, text: str) -> str:
    """Like `_sentence`, but a median keeps only two significant digits."""
    if samples and not samples.varies:
        rounded = float(f"{median(samples):.2g}")
        text = text.format(f"about {rounded:,.10g}")
    return _sentence(samples, subject, text)


def headline(results: Results) -> str:
    """The rounded figures for the README. Each rate stands beside a less favourable case, or beside PostgreSQL's."""
    log, failover, shop = main_figures(results)
    busy = _about(log.own, "The log", "commits {} small entries per second from 1,024 concurrent callers")
    single_rate = results["compare"].samples("per_s", system="totora", load=ONE_CALLER)
    single = _about(single_rate, "A single caller that waits for each entry", "commits {} entries per second")

    own_shop = _about(shop.own, "A sample web shop, written as a class like `Library`,", MIX)
    other_shop = _about(
        shop.others.get("psycopg", Samples()),
        "The same shop on replicated PostgreSQL",
        "answers {} per second",
    )

    own, postgresql = _bookings(results)
    booked = _about(
        own, "SQLAlchemy", "commits {} transactions per second, each with a read, an update and an insert"
    )
    compared = _about(postgresql, "Replicated PostgreSQL", "commits {} per second in the same run")

    items = _items(
        f"{busy} {single}",
        f"{own_shop} {other_shop}",
        f"{booked} {compared}",
        _about(failover.own, "Failover", "takes {} ms after `kill -9`"),
    )
    method = (
        "`make bench` [measures](docs/performance.md) three nodes "
        "that share one computer and sync every write to disk:"
    )
    return "\n\n".join([with_trial_warning(results, method), items])
