"""Runs commands of `totora` in this process."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor

from click.testing import CliRunner, Result

from tests.mutants.example import BREAKS
from totora.cli.commands import totora as group

AGAIN = ("--seconds", f"{BREAKS.seconds:g}", "--jobs", "1", "--workload", "log")
SEED = str(BREAKS.seed)


class InThreads(ThreadPoolExecutor):
    """Replaces the worker processes, each of which needs half a second to start."""

    def kill(self) -> None:
        self.shutdown(cancel_futures=True)


def invoke(*words: str, **variables: str) -> Result:
    return CliRunner(env={"TOTORA_NODES": None, **variables}).invoke(group, words, prog_name="totora")
