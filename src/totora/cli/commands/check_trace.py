"""`totora check-trace`: checks a trace of any Raft implementation against the specification."""

import sys
from contextlib import nullcontext
from pathlib import Path
from typing import Any

import click
import msgspec

from ...trace.check import Refused, Verdict
from ...trace.check import check_trace as checked
from ...trace.text import format_record, format_state
from ..support.exits import Failed
from ..support.options import json_option
from ..support.text import count, escape, to_json


@click.command("check-trace")
@click.argument("file", type=click.Path(), default="-")
@json_option
def check_trace(file: str, as_json: bool) -> None:
    """Check the trace in FILE, or on the standard input, against the executable specification of Raft.

    The trace can come from any implementation. docs/reference/trace-format.md describes its format. The command
    fails at the first step that is not allowed, and prints what the node did and what is allowed.

    --json: an object with ok, steps, starts, voters, highest_term and committed_index, or error; after a violation also line,
    rule, node, why, allowed, before and record.
    """
    name = "the standard input" if file == "-" else file
    try:
        with nullcontext(sys.stdin.buffer) if file == "-" else Path(file).open("rb") as lines:
            verdict = checked(lines)
    except ValueError as error:
        if as_json:
            print(to_json({"ok": False, "error": str(error)}))
        raise Failed(f"{name}: {error}") from error
    if as_json:
        print(to_json(_as_object(verdict)))
    else:
        for line in _lines(verdict):
            print(escape(line))
    if verdict.refused is not None:
        raise Failed(f"{name}: line {verdict.refused.line}: {verdict.refused.violation}")


def _lines(verdict: Verdict) -> list[str]:
    refused = verdict.refused
    if refused is None:
        return [
            (
                f"allowed: {count(verdict.steps, 'step')} and {count(verdict.starts, 'start')} "
                f"of {count(verdict.nodes, 'node')}, terms up to {verdict.highest_term:,}, "
                f"committed up to {verdict.committed_index:,}"
            )
        ]
    return [
        f"refused, after {count(verdict.steps, 'step')}: line {refused.line}, {refused.violation.rule}",
        f"  was      {format_state(refused.before)}",
        f"  did      {format_record(refused.record).strip()}",
        f"  but      node {refused.violation.node} {refused.violation.why}",
        f"  allowed  {refused.violation.allowed}",
    ]


def _as_object(verdict: Verdict) -> dict[str, Any]:
    fields: dict[str, Any] = {
        "ok": verdict.refused is None,
        "steps": verdict.steps,
        "starts": verdict.starts,
        "voters": verdict.voters,
        "highest_term": verdict.highest_term,
        "committed_index": verdict.committed_index,
    }
    return fields if verdict.refused is None else fields | _refused(verdict.refused)


def _refused(refused: Refused) -> dict[str, Any]:
    return {
        "line": refused.line,
        "rule": refused.violation.rule,
        "node": refused.violation.node,
        "why": refused.violation.why,
        "allowed": refused.violation.allowed,
        "before": None if refused.before is None else refused.before._asdict(),
        "record": msgspec.to_builtins(refused.record),
    }
