"""The effects and the outcome of a call as lines of text, from their JSON form."""

from typing import Any, Final

from ..support.text import to_json

Effect = dict[str, Any]
"""An effect of a call, such as a written row, as JSON.

Its `kind` decides the other fields (docs/reference/commands.md).
"""


def outcome_text(outcome: dict[str, Any] | None) -> str | None:
    """Format the outcome of a call as a line that is not escaped yet. Return None if there is nothing to say."""
    match outcome:
        case {"repeated": True}:
            return "was not executed, because its key was used before"
        case {"message": message}:
            return f"raised {message}"
        case {"result": result} if result is not None:
            return f"returned {to_json(result)}"
        case _:
            return None


def effect_text(effect: Effect) -> str:
    """Format an effect of a call, such as a written row, as a line that is not escaped yet."""
    place = f"{effect.get('object')}.{effect.get('attribute')}"
    place += f"[{to_json(effect['key'])}]" if "key" in effect else ""
    return _TEXTS[effect["kind"]].format_map(effect | {"place": place, "value": to_json(effect.get("value"))})


_TEXTS: Final = {
    "sql": "{sql} {value}",
    "failed sql": "violated a constraint: {sql} {value}",
    "compacted sql": "the log no longer has the statements of this transaction",
    "write": "{place} = {value}",
    "delete": "deleted {place}",
    "clear": "cleared {place}",
    "job": "put job {id} into {object}: {value}",
    "event": "emitted event {position} of {place}: {value}",
    "timer": "set timer {id} for {due}: {call}",
    "cancel": "cancelled timer {id}",
    "fire": "ran timer {id}",
    "import": "if no record of a ready-made object has changed meanwhile:",
}
