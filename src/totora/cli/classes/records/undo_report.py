"""`UndoReport`: prints the plan of an undo, as text or as JSON."""

from collections.abc import Iterable, Iterator
from itertools import islice
from typing import Any, Final

from ....classes.program.records.sources import SetSource
from ....types import LogIndex
from ...support.text import count, escape, to_json
from .cluster import Cluster
from .differences import change_lines, shown_value
from .later_changes import LaterChanges, Tally, calls_text
from .touches import Touch, Touches
from .undoing import Action, Step, Undo

SHOWN_MAX: Final = 50
"""The maximum number of changes, and of partly undone entries, that `totora undo` lists as text.

The text has all conflicts, and JSON has everything.
"""

NAMED_MAX: Final = 5
"""The maximum number of records that a warning lists by name."""

_MARKS: Final = {Action.ADD: "+", Action.CHANGE: "~", Action.DELETE: "-"}


class UndoReport:
    def __init__(self, undo: Undo, later: LaterChanges, *, as_json: bool) -> None:
        self._undo = undo
        self._later = later
        self._as_json = as_json
        self._changes = 0
        self._has_fetches = False

    def entries(self) -> None:
        for calls in self._later.undone.values():
            self._print({"kind": "calls", **calls._asdict()}, [f"undo {calls_text(calls)}"])

    def step(self, step: Step) -> None:
        is_conflict = bool(step.later or step.duplicate or step.is_late)
        if step.action is Action.UNCHANGED and not is_conflict:
            return
        self._has_fetches |= any(each.is_fetch for each in step.later)
        if self._as_json:
            print(to_json(self._data_of(step)))
            return
        label = self._undo.formats[step.source].label(step.key)
        if is_conflict:
            # The label of a set's member names only the set, so the member's value is printed too.
            is_member = isinstance(step.source, SetSource)
            member = f": {to_json(shown_value(step.source, step.key))}" if is_member else ""
            print(f"! {label}{member} {step.duplicate or _later_text(step)}")
        if step.action in _MARKS:
            self._changes += 1
            if self._changes <= SHOWN_MAX:
                print(*_lines_of(f"{_MARKS[step.action]} {label}", step), sep="\n")

    def _data_of(self, step: Step) -> dict[str, Any]:
        data = {"kind": "record", "action": step.action.value} | self._undo.formats[step.source].located(
            step.key
        )
        if isinstance(step.source, SetSource):
            data["member"] = shown_value(step.source, step.key)
        for name, value in ("before", step.present), ("after", step.former):
            if value is not None:
                data[name] = shown_value(step.source, value)
        if step.expiry is not None:
            data["ttl_s"] = {"before": step.expiry.before_s, "after": step.expiry.after_s}
        if step.later:
            data["later"] = [_data_of_touch(each) for each in step.later]
        if step.duplicate:
            data["duplicate"] = step.duplicate
        if step.is_late:
            data["late"] = True
        return data

    def warnings(self, cluster: Cluster, touches: Touches) -> None:
        if self._changes > SHOWN_MAX:
            print(f"and {count(self._changes - SHOWN_MAX, 'more change')}, which --json shows")
        for what, number in self._later.lasting.items():
            self._print(
                {"kind": "lasting", "what": what, "number": number},
                [f"cannot be taken back: {escape(what)} ({number:,})"],
            )
        for text in self._warnings(cluster, touches):
            self.warning(text)

    def late_warnings(self) -> None:
        """Warn of the entries that are only partly undone because of conflicts that came after the plan."""
        for text in self._partial_warnings(only_late=True):
            self.warning(text)

    def warning(self, text: str) -> None:
        self._print({"kind": "warning", "text": text}, [f"warning: {text}"])

    def _warnings(self, cluster: Cluster, touches: Touches) -> Iterator[str]:
        yield from self._partial_warnings(only_late=False)
        for source, calls in touches.later_writers():
            yield f"{escape(source.label)} was written later, which may depend on what is undone: {calls_text(calls)}"
        if self._has_fetches:
            yield (
                "a row was possibly written if a command has fetched it and left it unchanged: the command has only read "
                "it, or has set a field to the value that it had"
            )
        for source in filter(self._undo.sources.__contains__, cluster.sources):
            if names := cluster.lacked.get(source.name):
                yield f"this release lacks {escape(', '.join(names))}: existing rows of {escape(source.label)} keep that data"
        yield from self._undo.unique.warnings()
        yield from self._later.warnings()

    def _partial_warnings(self, *, only_late: bool) -> Iterator[str]:
        entries = self._undo.partial.entries(only_late=only_late)
        reason = "because of conflicts since the plan" if only_late else "if conflicts are kept"
        for entry in islice(entries, None if self._as_json else SHOWN_MAX):
            yield (
                f"{reason}, entry {entry:,} is only partly undone, so check that its records still fit together, "
                f"such as a counter of IDs and its rows. Kept: {self._names(entry, are_kept=True)}. "
                f"Returned: {self._names(entry, are_kept=False)}"
            )
        if rest := sum(1 for _ in entries):
            yield f"further entries that are only partly undone: {rest:,}, which --json shows"

    def _names(self, entry: LogIndex, *, are_kept: bool) -> str:
        records = self._undo.partial.records_of(entry, are_kept=are_kept)
        names = ", ".join(self._undo.formats[source].label(key) for source, key in islice(records, NAMED_MAX))
        rest = sum(1 for _ in records)
        return f"{names} and {rest:,} more" if rest else names

    def summary(self, transactions: int, take_back: str, *, is_written: bool) -> None:
        """Print how many records the undo has added, changed and deleted, or would do so.

        take_back: the command line that undoes what was written.
        """
        undo = self._undo
        counts = undo.counts
        data: dict[str, Any] = {"kind": "summary", **{each.value: counts[each] for each in Action}}
        data |= {
            "conflicts": undo.conflicts + undo.duplicates,
            "transactions": transactions,
            "entries": undo.writer.entries,
        }
        verbs = ("added", "changed", "deleted") if is_written else ("would add", "change", "delete")
        changes = ", ".join(f"{verb} {counts[action]:,}" for verb, action in zip(verbs, _MARKS, strict=True))
        text = f"{changes}; {counts[Action.UNCHANGED]:,} unchanged; {count(data['conflicts'], 'conflict')}"
        if transactions > 1:
            text += f"; in {transactions:,} transactions"
        lines = [text]
        if undo.writer.entries:
            lines.append(f"to take this back: {take_back}")
        self._print(data, lines)

    def _print(self, data: dict[str, Any], lines: Iterable[str]) -> None:
        print(*([to_json(data)] if self._as_json else lines), sep="\n")


def _data_of_touch(touch: Touch) -> dict[str, Any]:
    data: dict[str, Any] = {"entry": touch.entry, "command": touch.command}
    if touch.is_fetch:
        data["possibly"] = True
    if touch.calls.number > 1:
        data |= {"number": touch.calls.number, "last": touch.calls.last}
    return data


def _lines_of(label: str, step: Step) -> Iterator[str]:
    if step.present != step.former:
        yield from change_lines(label, step.source, step.present, step.former)
    if step.expiry is not None:
        before, after = ("never" if each is None else f"in {each:,} s" for each in step.expiry)
        yield f"{label} expires {after}" if step.present is None else f"{label} expires: {before} -> {after}"


def _later_text(step: Step) -> str:
    # A record can change without an entry that names it, for example when its key expires.
    if not step.later:
        return "has changed since the plan"
    writes = [each for each in step.later if not each.is_fetch]
    fetches = [each for each in step.later if each.is_fetch]
    return "; ".join(_touches_text(touches) for touches in (writes, fetches) if touches)


def _touches_text(touches: list[Touch]) -> str:
    writers = Tally()
    for each in touches:
        writers.add_calls(each.calls)
    return f"was {touches[-1].verb} later, by {', '.join(map(calls_text, writers.values()))}"
