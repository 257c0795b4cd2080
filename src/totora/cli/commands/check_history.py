"""`totora check-history`: checks whether a history of operations is linearizable."""

import sys
import time
from collections.abc import Callable, Generator, Iterable
from contextlib import contextmanager
from typing import Any, BinaryIO, Final

import click
import msgspec

from ...trace.history.explanation import Part, smallest_part
from ...trace.history.linearizability import Verdict
from ...trace.history.linearizability import check_history as checked_history
from ...trace.history.operations import Operation, Value, load_history
from ..support.exits import Unusable
from ..support.options import json_option
from ..support.text import count, escape, to_json, why

FRAME_S: Final = 0.1
KEYS_SHOWN_MAX: Final = 3
VALUE_CHARS_MAX: Final = 60


@click.command("check-history")
@click.argument("file", type=click.Path(), default="-")
@json_option
@click.pass_context
def check_history(context: click.Context, file: str, as_json: bool) -> None:
    """Check whether the history in FILE, or on the standard input, is linearizable: each operation could have taken effect at one
    instant between its call and its return.

    Each line is one operation as JSON: client, op (get, put, append, cas or delete), key, value (of a cas: [old, new]), status
    (ok, fail or unknown), call_ns and return_ns. If the history is not linearizable, the smallest part that shows it is printed.

    Exit code: 0 linearizable; 1 not linearizable, or undecided; 2 the file is unreadable or empty, or a line is invalid.

    --json: an object with linearizable (null: undecided), operations, keys, violations and undecided.
    """
    try:
        if file == "-":
            history = _load(sys.stdin.buffer)
        else:
            with open(file, "rb") as lines:
                history = _load(lines)
    except OSError as error:
        raise Unusable(why(error)) from error
    except ValueError as error:
        raise Unusable(f"{'standard input' if file == '-' else file}: {error}") from error
    with _progress("checked", len(history)) as checked:
        verdict = checked_history(history, checked)
    parts = _explained(history, verdict)
    print(to_json(_report(history, verdict, parts)) if as_json else _summary(history, verdict, parts))
    if not verdict.ok:
        context.exit(1)


def _load(lines: BinaryIO) -> list[Operation]:
    with _progress("read", None) as read:

        def counted() -> Iterable[bytes]:
            for line in lines:
                yield line
                read()

        history = list(load_history(counted()))
    if not history:
        raise ValueError("there are no operations to check")
    return history


@contextmanager
def _progress(what: str, total: int | None) -> Generator[Callable[[], None]]:
    """Yield a function to call for each operation. If this takes longer than half a second, a terminal shows the progress."""
    done, shown = 0, False
    next_s = time.monotonic() + 5 * FRAME_S
    live = sys.stderr.isatty()

    def step() -> None:
        nonlocal done, shown, next_s
        done += 1
        if live and done % 64 == 0 and time.monotonic() >= next_s:
            next_s, shown = time.monotonic() + FRAME_S, True
            of = "" if total is None else f" of {total:,}"
            sys.stderr.write(f"\r{what} {done:,}{of} operations")
            sys.stderr.flush()

    try:
        yield step
    finally:
        if shown:
            sys.stderr.write("\r\x1b[K")
            sys.stderr.flush()


def _explained(history: Iterable[Operation], verdict: Verdict) -> dict[str, Part]:
    """Return the smallest part of the history that is not linearizable, by key."""
    wrong: dict[str, list[Operation]] = {violation.key: [] for violation in verdict.violations}
    for operation in history:
        if operation.key in wrong:
            wrong[operation.key].append(operation)
    parts = {key: smallest_part(operations) for key, operations in wrong.items()}
    return {key: part for key, part in parts.items() if part is not None}


def _report(history: list[Operation], verdict: Verdict, parts: dict[str, Part]) -> dict[str, Any]:
    return {
        "linearizable": True if verdict.ok else None if not verdict.violations else False,
        "operations": verdict.checked,
        "keys": len({operation.key for operation in history}),
        "violations": [
            {
                "key": key,
                "operations": part.operations,
                "anything_before": part.anything_before,
                "beside": part.beside,
            }
            for key, part in parts.items()
        ],
        "undecided": verdict.undecided,
    }


def _summary(history: list[Operation], verdict: Verdict, parts: dict[str, Part]) -> str:
    keys: dict[str, int] = {}
    for operation in history:
        keys[operation.key] = keys.get(operation.key, 0) + 1
    size = f"{count(verdict.checked, 'operation')} on {count(len(keys), 'key')}"
    if verdict.ok:
        return f"linearizable: {size}"
    lines = []
    if verdict.violations:
        lines.append(f"NOT linearizable: {count(len(verdict.violations), 'key')} of {len(keys):,}; {size}")
        shown = list(parts.items())[:KEYS_SHOWN_MAX]
        for key, part in shown:
            lines += ["", *_part_lines(key, keys[key], part)]
        if len(verdict.violations) > len(shown):
            rest = [violation.key for violation in verdict.violations[len(shown) :]]
            named = ", ".join(to_json(key) for key in rest[:10]) + (", ..." if len(rest) > 10 else "")
            lines += ["", f"likewise: {escape(named)}"]
    if verdict.undecided:
        named = ", ".join(map(to_json, verdict.undecided[:10]))
        if verdict.violations:
            lines.append("")
        lines.append(
            f"undecided: {count(len(verdict.undecided), 'key')} of {len(keys):,} would take too long, with so many "
            f"operations at once or of unknown outcome: {escape(named)}; {size}"
        )
    return "\n".join(lines)


def _part_lines(key: str, size: int, part: Part) -> list[str]:
    """Describe the smallest part of one key's history that is not linearizable."""
    number = len(part.operations)
    before = "whatever it held before" if part.anything_before else "which is absent at first"
    these = "this one" if number == 1 else f"these {number:,}"
    lines = [f"key {to_json(key)}, {before}: of its {count(size, 'operation')} {these} cannot be explained"]
    start_ns = part.operations[0].call_ns
    width = max(len(str(operation.client)) for operation in part.operations)
    for operation in part.operations:
        since, until = ((ns - start_ns) / 1e6 for ns in (operation.call_ns, operation.return_ns))
        lines.append(
            f"  {since:12,.3f} to {until:12,.3f} ms  client {operation.client:<{width}}  {_format_operation(operation)}"
        )
    if part.beside:
        writes = count(part.beside, "write")
        lines.append(f"  {writes} with an unknown result cannot explain it either")
    return lines


def _format_operation(operation: Operation) -> str:
    match operation.op:
        case "get":
            return f"get gave {_format_value(operation.value)}"
        case "put":
            return f"put {_format_value(operation.value)}"
        case "append":
            return f"append {_format_value(operation.value)}"
        case "delete":
            return "delete"
        case "cas":
            old, new = map(_format_value, operation.value)
            if not operation.mismatch:
                return f"cas from {old} to {new}"
            actual = "" if operation.actual is msgspec.UNSET else f", but {_format_value(operation.actual)}"
            return f"cas from {old} to {new} failed: it was not {old}{actual}"


def _format_value(value: Value) -> str:
    text = "absent" if value is None else to_json(value)
    return escape(text if len(text) <= VALUE_CHARS_MAX else f"{text[:VALUE_CHARS_MAX]}...")
