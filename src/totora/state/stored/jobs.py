"""`Jobs`: passes commands and queries from the event loop to the thread of a stored machine."""

from collections.abc import Callable
from typing import cast

from ...errors import LocalFailure
from ...version_numbers import program_of
from .failures import FileChanged
from .local import LocalStored


def stop_node(error: BaseException) -> None:
    # The event loop would ignore an error that is no `Exception`.
    raise error if isinstance(error, Exception) else LocalFailure(f"the state machine raised {error!r}")


class Jobs:
    """Runs functions in the thread of a stored machine, and passes their outcomes back to the event loop.

    guard: calls a function, unless the node has stopped.
    """

    def __init__(self, local: LocalStored, guard: Callable[..., None]) -> None:
        self._local, self._guard = local, guard

    def submit[T](
        self,
        job: Callable[[], T],
        done: Callable[[T], None],
        failed: Callable[[BaseException], None] = stop_node,
        *,
        void: T | None = None,
        uses_version: bool = True,
    ) -> None:
        """Run a job after all earlier ones, with the version and the feature level that are in force now.

        failed: gets an error of the job. An error of `use_version` is not the fault of the job.
        void: the result for `done` if the file has changed. The state is being replaced then, so no result counts.
        uses_version: False for a check of the file. It must not record the scripts of a release that may yet be refused.
        """
        local = self._local
        version = program_of(local.time.version)
        rules = local.rules
        has_begun = False

        def work() -> T:
            nonlocal has_begun
            if uses_version and not local.data.is_ready_for(version, rules):
                local.data.use_rules(rules)
                local.data.use_version(version)
            has_begun = True
            return job()

        def ended(result: T | None, error: BaseException | None) -> None:
            if error is None:
                self._guard(done, cast(T, result))
            elif isinstance(error, FileChanged):
                local.on_file_changed(error)
                self._guard(done, void)
            else:
                self._guard(failed if has_begun else stop_node, error)

        local.stored_state.thread.submit(work, ended)
