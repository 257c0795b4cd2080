"""`ResultChecks`: reports a result that a client would decode as another value than the state machine has returned.

A real node cannot refuse the result of a command that every node executes, because that command has taken effect. It
does not examine the results of `query` either, so the simulator is where such a mistake shows.
"""

from collections.abc import Callable
from typing import Any, Final

from ...schema.lost_parts import ResultCheck, result_check
from ...state.determinism.checking import inspected
from ...state.machine.signature import Signature


class ResultChecks:
    """Checks the results of one state machine against their annotations.

    report: gets a sentence about each result that would arrive changed.
    """

    def __init__(self, machine: object, signature: Signature, report: Callable[[str], object]) -> None:
        self._name: Final = type(machine).__name__
        self._signature: Final = signature
        self._report: Final = report
        self._checks: Final[dict[Any, ResultCheck | None]] = {}
        # Replicated objects copy a result before their machine returns it, so they must check it themselves.
        if (objects := inspected(machine)) is not None:
            objects.report_changed_results(report)

    def check_result(self, command: object, result: object) -> None:
        if not self._signature.has_calls:
            self._check("apply", self._signature.result_of(command), result)

    def check_answer(self, query: object, answer: object) -> None:
        if not self._signature.has_calls:
            self._check("query", self._signature.answer_of(query), answer)

    def _check(self, method: str, hint: Any, result: object) -> None:
        if hint not in self._checks:
            self._checks[hint] = result_check(hint)
        if (check := self._checks[hint]) is None:
            return
        try:
            check(result)
        except ValueError as error:
            self._report(f"the result of {self._name}.{method} would reach a client changed: {error}")
