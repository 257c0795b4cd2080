"""`Failures`: decides whether the error of a command becomes its outcome, or stops the node."""

from collections.abc import Callable
from typing import NoReturn

from ...errors import CommandFailed, ConfigurationError, DecodeFailed, InvalidRequest, LocalFailure, RaftError
from ...raft.system.local_failures import is_local, remedy_for
from ...types import LogIndex
from .local_machine import LocalMachine
from .progress import Surroundings


class Failures:
    """Handles the errors of commands. An error becomes the outcome of its command only if every node gets it.

    warn: logs an event.
    """

    def __init__(self, local: LocalMachine, around: Surroundings, warn: Callable[[str], None]) -> None:
        self._local = local
        self._around = around
        self._warn = warn

    def fail_locally(self, index: LogIndex, name: str, error: BaseException) -> NoReturn:
        """Stop the node, because other nodes may not get this error."""
        remedy = remedy_for(error)
        advice, place = f"{remedy.text}, and start it again", f"in entry {index} ({name})"
        # A `SqliteMachine` with methods refuses `skip_entries`, because later records rely on each entry.
        if remedy.may_be_of_command and not self._local.signature.has_methods:
            skipping = f"--skip-entry {index}, or Settings(skip_entries=({index},))"
            advice += f". If this command stops every node, start all with {skipping}"
            place += "; if it stops every node, see Settings.skip_entries"
        cause = type(error).__name__
        self._around.log("error", "local_failure", index=index, command=name, cause=cause, remedy=advice)
        # The event loop would ignore any other kind of error, so it is wrapped.
        if not isinstance(error, Exception | SystemExit | KeyboardInterrupt):
            raise LocalFailure(f"{type(error).__name__} {place}") from error
        error.add_note(place)
        raise error

    def outcome(
        self, index: LogIndex, payload: bytes | memoryview, error: BaseException, outer: BaseException | None
    ) -> RaftError:
        """Return the outcome of a command that has raised an error, or stop the node if others may not get that error.

        outer: the exception that was being handled before the command began (`is_local`).
        """
        if not isinstance(error, Exception) or is_local(error, self._local.rules, outer):
            self.fail_locally(index, self._local.name_of(payload), error)
        try:
            self._local.reader().decode(payload)
        except ValueError as wrong:
            if (why := self._local.refusal_in(payload)) is not None:
                return CommandFailed(index, InvalidRequest(why))
            if self._around.must_decode():
                raise ConfigurationError(
                    f"this node has another entry type than its cluster: entry {index}: "
                    f"{self._local.codec.explain_payload(payload, wrong)}"
                ) from wrong
            # A client has sent an invalid command. All members have the same entry type, so all of them skip it.
            self._warn("entry_passed_over")
            return DecodeFailed(index, str(wrong))
        return CommandFailed(index, error)
