"""What the leader checks before it commits a command whose caller has another release (docs/design/schemas.md).

Where every node executes a command, only the types can decide: the call is refused if a stored class has a field that
the caller lacks. `Dict.put` is refused if the value that it replaces uses such a field (`classes.node.requests.puts`).

The effects of a call with an idempotency key name the leader's type of the result. A retry gets that schema, and
converts the result itself.
"""

from ...class_names import encoded_as
from ...errors import InvalidRequest, VersionTooNew
from ...schema.interface import CallMatch
from ...schema.matching import Mismatch
from ...schema.models import encode


@encoded_as("totora.machines.effects.callers:CallerRefused")
class CallerRefused(InvalidRequest):
    """The call was refused, because its caller's release lacks a field or cannot read the result.

    Another release could make the same call, so its idempotency key stays unused.
    """


@encoded_as("totora.machines.effects.callers:LeaderRefused")
class LeaderRefused(VersionTooNew):
    """The call was refused, because it could lose a field that the leader lacks. A timer waits for another release."""


def result_for(caller: CallMatch, result: object) -> bytes:
    """Encode a result for the release of its caller. Raises CallerRefused if that release could not read it."""
    try:
        return encode(result) if caller.result is None else caller.result(encode(result))
    except Mismatch as mismatch:
        raise CallerRefused(
            f"{caller.name} had no effect, because the release of its caller could not read the result: {mismatch}"
        ) from None


def reset_text(field: str, place: str) -> str:
    return f"the call had no effect, because it could reset {field} in {place}: use a release that has this field"
