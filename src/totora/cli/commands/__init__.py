"""`totora`: the table of commands. The module of a command is loaded when the command is called, so that help stays quick."""

from __future__ import annotations

import gc
from difflib import get_close_matches
from importlib import import_module
from typing import Final

import click

from ... import __version__
from ..support.exits import Commands

__all__ = ["totora"]

COMMANDS: Final = {
    "append": "Append lines of text, each exactly once, in order.",
    "backup": "Copy everything committed to a file, or check such a file.",
    "certs": "Create and renew certificates for TLS.",
    "check-history": "Check whether a history is linearizable.",
    "check-trace": "Check a trace against Raft's specification.",
    "check-upgrade": "Check a new release of your program on its data.",
    "demo": "Run a failover demo with three nodes.",
    "elect": "Run a command on the host that wins an election.",
    "etcd": "Run a node with etcd's flags and configuration.",
    "finalize": "Make a held release final, or retry a migration.",
    "health": "Check whether a node is ready.",
    "kv": "Get, put, delete, swap, list and watch keys.",
    "lock": "Run a command while holding a lock.",
    "log": "Print the entries of the log.",
    "members": "List and change the members of the cluster.",
    "node": "Run a node.",
    "once": "Run a command once per period among all hosts.",
    "recover": "Recover a cluster that lost a majority for good.",
    "repair": "Replace the state of a node that has diverged.",
    "replay": "Show a trace step by step in the browser.",
    "restore": "Make a new cluster from a backup.",
    "run": "Run a node for your objects, and your web server.",
    "serve": "Run a node with keys, locks and a job queue.",
    "simulate": "Test clusters under simulated faults.",
    "snapshot": "Take snapshots now.",
    "state": "Show the state of your objects after any entry.",
    "status": "Show the state of each node, and problems.",
    "transfer": "Transfer leadership to another node.",
    "verify": "Check the data directory of a stopped node.",
}
"""The description of each command in the help."""

_MODULES: Final = {
    "demo": "..demo.command",
    "elect": ".lock",
    "etcd": "..etcd.command",
    "once": ".lock",
    "restore": ".backup",
    "serve": ".node",
    "simulate": "..simulate.command",
    "verify": ".offline",
}
"""The modules of some commands. All others have a module of their own name in this package."""

_HELP: Final = """Replicate your Python objects, a log of text, or keys, locks and jobs.

\b
totora demo                          kill a leader, lose no data
totora run MODULE:NAME --dev         run a node for your own objects
export TOTORA_NODES=1=127.0.0.1:7001,2=127.0.0.1:7002,3=127.0.0.1:7003
totora node --id 1 --data data/1     run a node; likewise 2 and 3
totora append FILE                   append lines
totora log                           print them
totora serve --id 1 --data data/1    run a node with keys, locks and jobs
totora kv put KEY VALUE              write a key there
totora lock NAME -- COMMAND          run a command on one host at a time
totora status                        show the state of each node
totora members list                  show the members
totora backup FILE                   copy everything committed to a file
totora simulate                      test clusters under simulated faults
"""

_ENDING: Final = """\b
Exit code: 0 success; 1 failure, with the reason on stderr in one line;
           2 bad usage; 130 after Ctrl-C; 143 after SIGTERM (a node: 0)."""


class _LazyCommands(Commands):
    def list_commands(self, ctx: click.Context) -> list[str]:
        return list(COMMANDS)

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        if cmd_name not in COMMANDS:
            return None
        name = cmd_name.replace("-", "_")
        command = getattr(import_module(_MODULES.get(name, f".{name}"), __package__), name)
        assert isinstance(command, click.Command), "a module has a command of the name in the table"
        return command

    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        if args[0] not in COMMANDS and (close := get_close_matches(args[0], COMMANDS, 1)):
            ctx.fail(f"No such command {args[0]!r}. Did you mean {close[0]!r}?")
        return super().resolve_command(ctx, args)

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        with formatter.section("Commands"):
            formatter.write_dl(list(COMMANDS.items()))


@click.group(
    cls=_LazyCommands, context_settings={"help_option_names": ["-h", "--help"]}, help=_HELP, epilog=_ENDING
)
@click.version_option(__version__, message="totora %(version)s")
def totora() -> None:
    """Runs when the command is imported. Later garbage collections skip the objects of the imports."""
    if not gc.isenabled():
        gc.freeze()
        gc.enable()
