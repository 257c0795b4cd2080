"""`--supervised`: tells a service manager by the exit code whether another start can help."""

import ssl
from collections.abc import Generator, Iterator
from contextlib import contextmanager
from typing import Any, Final

import click

from ...errors import ConfigurationError, RaftError
from .exits import MISCONFIGURED, Failed, Misconfigured
from .option_groups import GroupedCommand
from .text import why
lazy from ...raft.system.local_failures import is_locked, is_shortage

OPTION: Final = "--supervised"

_HAS_STARTED: Final = "totora.has_started"

_WRONG_FILE: Final = FileNotFoundError, NotADirectoryError, IsADirectoryError, PermissionError, ssl.SSLError
_WRONG_PROGRAM: Final = ConfigurationError, ImportError, SyntaxError
"""The errors of importing the user's program that another start cannot cure.

Any other error of an import, even a NameError, may follow from a database that is still starting.
"""
_SHORTAGES_OF_LOADER: Final = "failed to map segment", "cannot allocate memory", "too many open files"
"""The phrases with which the dynamic loader reports a lack of memory or file descriptors.

If an extension module cannot be loaded, only the text of the ImportError has the cause.
"""


class NodeCommand(GroupedCommand):
    """A command that runs a node. With --supervised, it exits with `MISCONFIGURED` if every later start would fail too."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        # Look for --supervised in the raw arguments, because an unknown option ends the parsing before any value is
        # known. Arguments after -- belong to the user's command.
        own = args[: args.index("--")] if "--" in args else args
        with _reporting_mistakes(ctx, is_supervised=OPTION in own):
            return super().parse_args(ctx, args)

    def invoke(self, ctx: click.Context) -> Any:
        with _reporting_mistakes(ctx, is_supervised=ctx.params["supervised"]):
            return super().invoke(ctx)


def note_start() -> None:
    """Record that the node has started, so that later failures do not count as a wrong configuration."""
    click.get_current_context().meta[_HAS_STARTED] = True


@contextmanager
def _reporting_mistakes(context: click.Context, *, is_supervised: bool) -> Generator[None]:
    try:
        yield
    except click.UsageError as error:
        if is_supervised and not any(map(_is_of_host, _chain(error))):
            # `exit_code` is set through `vars`, because click declares it as a class variable.
            vars(error)["exit_code"] = MISCONFIGURED
        raise
    except (Failed, RaftError, OSError) as error:
        # A ReplayMismatch comes after the start, so it is not permanent: it is resolved as soon as a member is up that
        # can supply the state.
        if is_supervised and _HAS_STARTED not in context.meta and is_permanent(error):
            raise Misconfigured(why(error)) from error
        raise


def is_permanent(error: BaseException) -> bool:
    """Whether an error during the start of a node will recur until an operator acts.

    If in doubt, the answer is False, because another start costs little.
    """
    chain = list(_chain(error))
    # Most errors of the system are transient. For example, a name does not resolve yet, or the previous process still
    # has the port or the directory.
    if any(isinstance(each, OSError) and not isinstance(each, _WRONG_FILE) for each in chain):
        return False
    if any(map(_is_of_host, chain)):
        return False
    if isinstance(error, Failed):
        # Other causes may be transient, because importing the user's module can depend on a database or a file.
        return error.__cause__ is None or isinstance(error.__cause__, _WRONG_PROGRAM)
    return isinstance(error, (ConfigurationError, *_WRONG_FILE))


def _is_of_host(error: BaseException) -> bool:
    """Whether this error is a transient problem of the host: a lack of space, memory or descriptors, or a held lock.

    The errors that have led to it are not examined.
    """
    if isinstance(error, ImportError):
        return any(words in str(error).lower() for words in _SHORTAGES_OF_LOADER)
    return isinstance(error, MemoryError) or is_shortage(error) or is_locked(error)


def _chain(error: BaseException | None) -> Iterator[BaseException]:
    """Yield an error and the earlier errors that have led to it."""
    seen: set[int] = set()
    while error is not None and id(error) not in seen:
        seen.add(id(error))
        yield error
        error = error.__cause__ or error.__context__
