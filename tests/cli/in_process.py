"""Runs commands of `totora` in this process."""

import sys
from collections.abc import Generator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from typing import Any

from click.testing import CliRunner, Result

from tests.mutants.example import BREAKS
from totora.cli.commands import totora as group

AGAIN = ("--seconds", f"{BREAKS.seconds:g}", "--jobs", "1", "--workload", "log")
SEED = str(BREAKS.seed)


class InThreads(ThreadPoolExecutor):
    """Replaces the worker processes, each of which needs half a second to start."""

    def kill(self) -> None:
        self.shutdown(cancel_futures=True)


class Runner(CliRunner):
    """Fills `Result.stderr` also with click 8.1, which by default mixes it into stdout, and never flushes it."""

    @contextmanager
    def isolation(self, *arguments: Any, **options: Any) -> Generator[Any]:
        self.mix_stderr = False
        with super().isolation(*arguments, **options) as streams:
            sys.stderr.reconfigure(write_through=True)
            yield streams


def invoke(*words: str, **variables: str) -> Result:
    return Runner(env={"TOTORA_NODES": None, **variables}).invoke(group, words, prog_name="totora")
