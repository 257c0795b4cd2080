"""Turns values into JSON for people. A value that cannot be decoded is marked, and does not hide the others."""

from collections.abc import Callable
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from typing import Any, Final

import msgspec

from ...schema.json_scalars import dump, write_bytes
from ...schema.json_values import JsonForm
from ..support.text import to_json

UNTYPED: Final = JsonForm(Any)
_EPOCH: Final = datetime.fromtimestamp(0, UTC)


def shown_as(hint: Any) -> Callable[[Any], Any]:
    """Return a function that gives the JSON form of a value of this type."""
    try:
        form = JsonForm(hint)
    except TypeError, NameError:
        # The attributes of a non-transactional class may have annotations that msgspec does not support.
        form = UNTYPED

    def show(value: Any) -> Any:
        try:
            return form.shown(value)
        except RecursionError:
            return {"$error": "it has a cycle, or is nested too deeply"}

    return show


def decoded_by(decode: Callable[[bytes], Any], hint: Any) -> Callable[[bytes], Any]:
    """Return a function that gives the JSON form of an encoded value of this type."""
    show = shown_as(hint)

    def read(data: bytes) -> Any:
        try:
            return show(decode(data))
        except (ValueError, RecursionError) as error:
            return {"$error": str(error), **write_bytes(data, may_be_text=False)}

    return read


decode_untyped: Final = decoded_by(msgspec.msgpack.decode, Any)


def time_of(utc_ns: int) -> object:
    """Return the JSON form of the time of a timer."""
    try:
        return msgspec.to_builtins(_EPOCH + timedelta(microseconds=utc_ns // 1_000))
    except OverflowError:
        return utc_ns


def key_text(key: Any) -> str:
    """Convert the JSON form of a key to text, so that it can be the key of a JSON object."""
    return key if isinstance(key, str) else dump(key).decode()


class WantedKey:
    """The value of --key. It selects this text, and the number, array or object that it is as JSON."""

    def __init__(self, text: str) -> None:
        self._text: Final = text
        try:
            self._json = to_json(msgspec.json.decode(text))
        except ValueError, RecursionError:
            self._json = ""

    def of_type(self, hint: Any) -> Any:
        """Return the wanted key as a value of the key type `hint`, or None if no key of that type matches."""
        form = JsonForm(hint)
        for read in (str, msgspec.json.decode):
            with suppress(ValueError, RecursionError):
                if self.matches(form.shown(key := form.from_json(read(self._text)))):
                    return key
        return None

    def matches(self, key: Any) -> bool:
        """Return whether a key, given in its JSON form, is the wanted one."""
        return key == self._text if isinstance(key, str) else to_json(key) == self._json
