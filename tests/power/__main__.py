"""The cases of `make test-power`, and the proofs that they would notice a missing sync. `tools/power.sh` runs this."""

import argparse
import re
import sys
import textwrap
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing
from typing import Final, NamedTuple

from tests.power import scenarios
from tests.power.cluster import Cluster, Failure
from tests.power.cuts import Cuts
from tests.power.disks import FILE_SYSTEMS, prepare_images
from tests.power.steps import Answer

CUTS: Final = 8
TORN: Final = (0, 0.5, 0.8, 0.9, 1)
"""The shares of a file's unsynced pages that survive. A nearly complete file is the hardest to tell from a whole one."""

ALL_STATES: Final = ("sql", "methods", "memory")
ON_DISK: Final = ("sql", "methods")
THREE_NODES: Final = {
    scenarios.first_start: ALL_STATES,
    scenarios.writes: ALL_STATES,
    scenarios.snapshots: ALL_STATES,
    scenarios.download: ALL_STATES,
    scenarios.clean_stop: ALL_STATES,
    scenarios.full_wal: ON_DISK,
    scenarios.migration: ("methods",),
    scenarios.new_members: ALL_STATES,
    scenarios.rebuild: ON_DISK,
    scenarios.single_cuts: ALL_STATES,
    scenarios.kills: ALL_STATES,
}
"""The scenarios with three nodes, and the kinds of state for each."""
ONE_NODE: Final = (
    scenarios.commands,
    scenarios.failed_log_sync,
    scenarios.failed_wal_sync,
    scenarios.failed_database_sync,
)


class Proof(NamedTuple):
    """The syncs that a case skips, and the failure that it must then find, as regular expressions."""

    skipped: str
    failure: str


WITHOUT_LOG: Final = Proof(r"\.log$", "after a cut.*writes are lost")
WITHOUT_SQLITE: Final = Proof(r"\.sqlite(-wal)?$", "after a cut")
WITHOUT_FOLDER: Final = Proof("^out$", "totora export has taken back")


class Case(NamedTuple):
    scenario: Callable[[Cluster, Cuts], None]
    file_system: str
    state: str = "sql"
    shares: Sequence[float] = ()
    proof: Proof | None = None

    @property
    def name(self) -> str:
        words = (
            self.proof and "proof",
            self.scenario.__name__,
            self.file_system,
            self.state,
            self.shares and "torn",
        )
        return " ".join(filter(None, words))


def all_cases() -> Iterator[Case]:
    """Yield each scenario on each file system. The kinds of state take turns, and two of three cases are torn."""
    for column, file_system in enumerate(FILE_SYSTEMS):
        yield Case(scenarios.first_start, file_system, "memory", proof=WITHOUT_LOG)
        yield Case(scenarios.commands, file_system, proof=WITHOUT_FOLDER)
        for row, (scenario, states) in enumerate(THREE_NODES.items()):
            shares = TORN if (row - column) % 3 else ()
            yield Case(scenario, file_system, states[(row + column) % len(states)], shares)
        yield from (Case(scenario, file_system) for scenario in ONE_NODE)
    yield Case(scenarios.clean_stop, "ext4", shares=[0.5], proof=WITHOUT_SQLITE)


def run(case: Case, count: int) -> tuple[bool, str]:
    """Run a case with this many cuts. Return whether it has passed, and what has happened."""
    proof = (
        case.proof
    )  # A proof has only the cut at the end, so that its failure does not depend on the sample.
    with (
        closing(Cluster(case.state, case.file_system, 1 if case.scenario in ONE_NODE else 3)) as cluster,
        closing(Cuts(cluster, 1 if proof else count, case.shares)) as cuts,
    ):
        if proof:
            # Nodes that have lost their logs serve only if all run, so a majority could not show the lost writes.
            cuts.starts_all = True
            cluster.steps.observers.append(
                lambda step: Answer.SKIP if re.search(proof.skipped, step.name) else None
            )
        try:
            case.scenario(cluster, cuts)
            cuts.take("the end")
            cuts.check()
        except Failure as failure:
            if proof and re.search(proof.failure, str(failure)):
                return True, f"the missing sync shows: {failure}"
            return False, f"{failure}\n{textwrap.indent(cluster.last_lines(), '    ')}"
    return (False, "the missing sync does not show") if proof else (True, f"cuts survived: {cuts.checked}")


def main() -> int:
    parser = argparse.ArgumentParser("tools/power.sh")
    parser.add_argument("words", nargs="*", help="run only the cases whose names contain all of these")
    parser.add_argument("--cuts", type=int, default=CUTS, help="the size of each case's sample of cuts")
    arguments = parser.parse_args()
    cases = [case for case in all_cases() if all(word in case.name for word in arguments.words)]
    if not cases or arguments.cuts < 1:
        parser.error("these arguments choose no cut")
    prepare_images()
    passed = 0
    for case in cases:
        began = time.monotonic()
        has_passed, outcome = run(case, arguments.cuts)
        passed += has_passed
        print(
            f"{'ok' if has_passed else 'FAILED':6} {case.name} ({time.monotonic() - began:.0f} s): {outcome}"
        )
    print(f"{passed} of {len(cases)} cases have passed")
    return int(passed < len(cases))


if __name__ == "__main__":
    sys.exit(main())
