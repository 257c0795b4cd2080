"""`totora replay`: shows a trace of any Raft implementation as a page for the browser."""

from pathlib import Path

import click

from ...player import Failure, make_page
from ...trace.check import Verdict, check_trace
from ..support.destinations import destination
from ..support.exits import Failed
from ..support.options import OutputPath, json_option
from ..support.text import count, escape, to_json


@click.command()
@click.argument("trace", type=click.Path(path_type=Path, dir_okay=False))
@click.option(
    "--output",
    type=OutputPath(),
    metavar="FILE",
    help="The page to write. Default: the name of the trace, with .html.",
)
@json_option
def replay(trace: Path, output: str | None, as_json: bool) -> None:
    """Show the trace in TRACE step by step, in one HTML file that needs no other files.

    The trace can come from any implementation. docs/reference/trace-format.md describes its format. The page marks
    the first step that Raft's specification does not allow.

    --json: an object with page, steps and violation (null if everything is allowed).
    """
    lines = trace.read_bytes().splitlines()
    output = str(trace.with_suffix(".html")) if output is None else output
    page = destination(output, "stream", others=[trace])
    try:
        verdict = check_trace(lines)
    except ValueError as error:
        raise Failed(
            f"{trace} is not a trace: {error}: make one with totora simulate --replay SEED --trace FILE"
        ) from error
    failures = failures_of(verdict)
    page.write_bytes(make_page(lines, title=trace.stem, failures=failures).encode())
    if as_json:
        violation = failures[0].text if failures else None
        print(to_json({"page": output, "steps": verdict.steps, "violation": violation}))
        return
    for failure in failures:
        print(escape(f"line {failure.line}: {failure.text}"))
    print(escape(f"{output}: {count(verdict.steps, 'step')} of {count(verdict.nodes, 'node')}"))


def failures_of(verdict: Verdict) -> list[Failure]:
    """Return the step that the specification refused, as a failure for the page."""
    refused = verdict.refused
    if refused is None:
        return []
    return [Failure(str(refused.violation), refused.line, refused.violation.allowed)]
