"""`check_trace`: checks a trace of any Raft implementation against the specification."""

from collections.abc import Iterable
from dataclasses import dataclass, field

from .records import Header, Record, ServerState, Started, Step, numbered_trace
from .spec.rules import Violation
from .spec.specification import Specification


@dataclass(frozen=True)
class Refused:
    """The first record of a trace that the specification does not allow.

    before: the state of the server before the record. None: it was never started.
    """

    line: int
    record: Record
    before: ServerState | None
    violation: Violation


@dataclass
class Verdict:
    """The result of a check.

    refused: the first record that is not allowed. None: the whole trace is allowed.
    nodes: the number of first voters and of nodes that may be added.
    """

    steps: int = 0
    starts: int = 0
    voters: list[int] = field(default_factory=list)
    highest_term: int = 0
    committed_index: int = 0
    refused: Refused | None = None
    nodes: int = 0


def check_trace(lines: Iterable[bytes | str]) -> Verdict:
    """Check a trace. Raises ValueError, with the number of the line, if the format is wrong."""
    verdict = Verdict()
    specification = Specification(())
    for number, record in numbered_trace(lines):
        if isinstance(record, Header):
            specification = Specification(record.voters)
            verdict.voters = record.voters
            verdict.nodes = len({*record.voters, *record.joiners})
            continue
        before = specification.state_of(record.node)
        try:
            specification.check(record)
        except Violation as violation:
            verdict.refused = Refused(number, record, before, violation)
            break
        verdict.starts += isinstance(record, Started)
        verdict.steps += isinstance(record, Step)
        verdict.highest_term = max(verdict.highest_term, getattr(record, "term", 0))
    verdict.committed_index = specification.committed_index
    return verdict
