"""How a command ends. The exit codes are: 0 success, 1 failure, 2 invalid usage, 3 unknown outcome, 130 Ctrl-C, 143 SIGTERM.

After a failure, one line on stderr gives the reason. See `ctrl_c` for the commands that wrap another one.
"""

import os
import signal
import sys
from typing import Any, Final, NoReturn, TextIO

import click

from ...class_names import encoded_as
from ...errors import RaftError
from . import ctrl_c
from .text import escape, why

MISCONFIGURED: Final = 78
"""The exit code for a wrong configuration, which is EX_CONFIG of sysexits.h.

Unlike 1 and 2, it is not what a crashing library exits with.
"""


class Failed(Exception):
    """The command failed. The message is the reason, in one line."""


class Misconfigured(Failed):
    """A node with --supervised cannot start until an operator acts. The exit code is `MISCONFIGURED`."""


class Unusable(Failed):
    """The input of the command is invalid. The exit code is 2, as for invalid usage."""


@encoded_as("totora.cli.support.exits:Undecided")
class Undecided(Failed):
    """The transaction of `totora sql` may have taken effect. The exit code is 3, so that scripts do not repeat it."""


class Interrupted(Exception):
    """A signal ended the command. The message says what the command had done by then, and may be empty."""

    def __init__(self, number: int, account: str = "") -> None:
        super().__init__(account)
        self.number = number


class Commands(click.Group):
    """A group of commands that turns failures and signals into the output and exit code that this module describes."""

    def invoke(self, ctx: click.Context) -> Any:
        try:
            result = super().invoke(ctx)
            sys.stdout.flush()
        except BrokenPipeError:
            # The reader has closed the pipe. The interpreter must not write the buffered output again when it exits.
            discard(sys.stdout)
            ctx.exit(1)
        except Interrupted as interrupted:
            print(_interrupted(ctx, interrupted.number, str(interrupted)), file=sys.stderr)
            ctx.exit(128 + interrupted.number)
        except KeyboardInterrupt:
            ctrl_c.received.add(signal.SIGINT)
            print(_interrupted(ctx, signal.SIGINT, ""), file=sys.stderr)
            ctx.exit(128 + signal.SIGINT)
        except (Failed, RaftError, OSError) as error:
            print(_named(ctx, why(error)), file=sys.stderr)
            try:
                sys.stdout.flush()
            except OSError:
                discard(sys.stdout)
            ctx.exit(_code_of(error))
        return result


def _code_of(error: Exception) -> int:
    if isinstance(error, Misconfigured):
        return MISCONFIGURED
    if isinstance(error, Undecided):
        return 3
    return 2 if isinstance(error, Unusable) else 1


def _named(ctx: click.Context, what: str) -> str:
    name = " ".join(filter(None, (ctx.command_path, ctx.invoked_subcommand)))
    return f"{name}: {escape(what)}"


def _interrupted(ctx: click.Context, number: int, account: str) -> str:
    words = "terminated" if number == signal.SIGTERM else "interrupted"
    # After Ctrl-C, the message begins on a new line, because the terminal has printed ^C on the current one.
    gap = "\n" if number == signal.SIGINT and sys.stderr.isatty() else ""
    return gap + _named(ctx, f"{words}; {account}" if account else words)


def leave(number: int) -> NoReturn:
    """End the process at once, from the handler of this signal.

    An exception would not be reliable, because the interrupted code might discard it.
    """
    os.write(2, (_interrupted(click.get_current_context(), number, "") + "\n").encode())
    if ctrl_c.is_fatal(128 + number):
        signal.signal(number, signal.SIG_DFL)
        signal.raise_signal(number)
    os._exit(128 + number)


def discard(stream: TextIO) -> None:
    """Discard the buffered output of the stream, and everything that is written to it later."""
    nowhere = os.open(os.devnull, os.O_WRONLY)
    os.dup2(nowhere, stream.fileno())
    os.close(nowhere)
