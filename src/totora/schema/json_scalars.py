"""Parses JSON that a person wrote, and converts the single values that JSON lacks. `json_places` does the rest.

{"$float": "NaN"}                       also "Infinity" and "-Infinity"
{"$base64": "/w=="}                     bytes that are no UTF-8, or whose annotation allows any type
{"$datetime": "2026-01-31T12:00:00Z"}   a time whose annotation allows any type
{"$ext": [1, "/w=="]}                   an extension of MessagePack
{"$pairs": [[[1, 2], "a"]]}             a dictionary whose keys are neither text nor integers
{"$int": "0x1f00"}                      an integer with more digits than Python converts; it is only written
"""

import json
import math
import sys
from base64 import b64decode, b64encode
from collections import Counter
from collections.abc import Callable, Container
from contextlib import suppress
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from functools import lru_cache
from typing import Any, Final
from uuid import UUID

import msgspec
from msgspec import inspect as mi
from msgspec.msgpack import Ext

from ..reasons import Reason, with_reason

PAIRS: Final = "$pairs"
MARKS: Final = frozenset((PAIRS, "$float", "$base64", "$datetime", "$ext"))
TEXT_TYPES: Final = (date, time, timedelta, UUID, Decimal)

_NOT_FINITE: Final = {"NaN": math.nan, "Infinity": math.inf, "-Infinity": -math.inf}
_EXACT_MAX: Final = 2**53
"""The largest float that is accepted as an integer.

A program that writes integers as floats may have rounded larger ones.
"""


def _without_repetition(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    found = dict(pairs)
    if len(found) < len(pairs):
        raise ValueError(
            f"the key {Counter(key for key, _ in pairs).most_common(1)[0][0]!r:.60} is there twice"
        )
    return found


_SHORT_DECIMAL: Final = lru_cache(maxsize=1 << 14)(Decimal)


def _decimal(text: str) -> Decimal:
    """Parse a number as a Decimal. Equal short ones share an object, because each needs over 100 bytes."""
    return _SHORT_DECIMAL(text) if len(text) <= 5 else Decimal(text)


_DECODE: Final = json.JSONDecoder(object_pairs_hook=_without_repetition, parse_float=_decimal).decode


def parse(text: str) -> Any:
    """Parse JSON.

    A number with a fraction keeps its digits, as a Decimal. Raises ValueError for invalid JSON or a repeated key.
    """
    try:
        return _DECODE(text)
    except json.JSONDecodeError as error:
        why = f"it is not JSON: {error.msg.removesuffix(' at')} at column {error.colno:,}"
        raise with_reason(ValueError(why), Reason.NOT_JSON) from None
    except RecursionError:
        raise ValueError("it is nested too deeply") from None
    except ArithmeticError:
        raise ValueError("a number is out of range") from None


def dump(data: Any, encode: Callable[[Any], bytes] = msgspec.json.encode) -> bytes:
    """Encode data as JSON, also with the texts and integers that msgspec refuses."""
    try:
        return encode(data)
    except ValueError:
        if isinstance(data, str):
            # Unlike msgspec, `json.dumps` accepts a lone surrogate, and escapes it.
            return json.dumps(data).encode()
        if isinstance(data, int):
            return encode({"$int": hex(data)})
        if isinstance(data, dict):
            return b"{%b}" % b",".join(dump(key) + b":" + dump(data[key], encode) for key in data)
        if isinstance(data, list | tuple):
            return b"[%b]" % b",".join(dump(item, encode) for item in data)
        raise


def write_float(value: int | float) -> Any:
    """Convert a number to JSON data for a float. An integer that is too large for a float stays as it is."""
    if isinstance(value, int):
        return float(value) if abs(value) <= sys.float_info.max else value
    return float(value) if math.isfinite(value) else {"$float": json.dumps(value)}


def write_bytes(value: bytes, *, may_be_text: bool) -> Any:
    if may_be_text:
        with suppress(UnicodeDecodeError):
            return value.decode()
    return {"$base64": b64encode(value).decode()}


def write_untyped(value: Any) -> Any:
    """Convert a scalar to JSON data where the annotation allows any type.

    A value that cannot be stored there becomes text.
    """
    if isinstance(value, datetime):
        return {"$datetime": msgspec.to_builtins(value)}
    if isinstance(value, Ext):
        return {"$ext": [value.code, b64encode(value.data).decode()]}
    return msgspec.to_builtins(value) if isinstance(value, TEXT_TYPES) else str(value)


def read_marked(mark: str, data: Any) -> Any:
    """Decode a JSON object that stands for a value which JSON lacks, such as `{"$float": "NaN"}`.

    `mark` is the object's only key, and `data` is its value. Raises ValueError if they do not fit together.
    """
    with suppress(ValueError):
        match mark, data:
            case "$float", str() if data in _NOT_FINITE:
                return _NOT_FINITE[data]
            case "$base64", str():
                return b64decode(data, validate=True)
            case "$datetime", str() if (moment := msgspec.convert(data, datetime)).tzinfo is not None:
                return moment
            case "$ext", [int() as code, str() as text]:
                return Ext(code, b64decode(text, validate=True))
            case _:
                pass
    raise ValueError(f"{data!r:.60} is not valid for {mark}")


def read_time(text: str) -> datetime:
    """Parse a datetime. If it has an offset, it will be stored in UTC. Raises ValueError for an invalid text."""
    return msgspec.convert(text, datetime)


def read_number(number: int | Decimal, kinds: Container[type[mi.Type]]) -> int | float | str:
    """Convert a number with a fraction, or an integer of over 64 bits, to one of these types.

    Raises ValueError if it is out of range.
    """
    if mi.FloatType not in kinds:
        if mi.DecimalType in kinds:
            return str(number)
        if mi.IntType in kinds and -_EXACT_MAX <= number <= _EXACT_MAX and number == int(number):
            return int(number)
    if isinstance(number, int) and (mi.FloatType not in kinds or mi.IntType in kinds):
        raise ValueError("an integer has at most 64 bits")
    if not math.isfinite(value := float(Decimal(number))):
        raise ValueError("the number is too large for a float")
    if number and not value:
        raise ValueError("the number is too small for a float")
    return value
