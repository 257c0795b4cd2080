"""The table of the ways to use the log."""

from typing import Final

from bench.harness.loads import Load
from bench.harness.log_loads import APPEND, APPLY, ASYNC_FOR, FOR, ONE_WATCH, QUERY, WATCHES
from bench.report.markdown import paragraph, table
from bench.report.results import Results, Samples

__all__ = ["log_uses"]

ROWS: Final = {
    "`propose`": ("totora", APPEND),
    "the channels over TCP": ("channels", APPEND),
    "the channels over UDP": ("channels over UDP", APPEND),
    "`apply`": ("totora", APPLY),
    "a client's queries": ("totora", QUERY),
    "reading back with `async for`": ("totora", ASYNC_FOR),
    "reading back with `for`": ("totora", FOR),
    "a client with one watch": ("totora", ONE_WATCH),
    f"a client with {WATCHES.watches:,} watches": ("totora", WATCHES),
}
"""The system and the load of each row."""

RATIOS: Final = {
    "The channels over TCP have {} times the rate of `propose`.": (("channels", APPEND), ("totora", APPEND)),
    "`for` takes {} times as long as `async for`.": (("totora", ASYNC_FOR), ("totora", FOR)),
}
"""Each sentence has the first rate divided by the second."""


def log_uses(results: Results) -> str:
    def samples(field: str, system: str, load: Load) -> Samples:
        return results["log_uses"].samples(field, system=system, load=str(load))

    rows = [
        [title, rates, samples("p50_ms", *use)]
        for title, use in ROWS.items()
        if (rates := samples("per_s", *use))
    ]
    sentences: list[str] = []
    for text, uses in RATIOS.items():
        first, second = (samples("per_s", *use) for use in uses)
        # If only one of the loads has failed in a round, the later rounds would be paired wrongly.
        if first and len(first) == len(second):
            ratio = first.relative_to(second)
            # The word "varies" does not fit into a sentence, so such a ratio has only its range.
            sentences.append(text.format(ratio.median if ratio.varies else ratio))
    parts = table(["use", "entries or calls per second", "p50, ms"], rows), paragraph(" ".join(sentences))
    return "\n\n".join(filter(None, parts))
