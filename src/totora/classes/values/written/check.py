"""`Check`: encodes a value, decodes it again, and refuses it unless both are the same.

The usual value skips the decoding, because `schema.exact` sees that each part has exactly its annotated class. That
test never refuses a value. It leaves records with `__post_init__`, constraints of msgspec and subclasses to the full check.
Any exception of a record's own code is a refusal, also `RecursionError` and `SystemExit`.
"""

from collections.abc import Callable, Mapping, Sequence
from collections.abc import Set as AbstractSet
from contextvars import ContextVar
from enum import Enum, auto
from functools import lru_cache
from itertools import islice
from typing import Any, Final, NamedTuple

import msgspec

from ....class_names import encoded_as
from ....errors import LocalFailure
from ....schema.decoding import decoder_of
from ....schema.depth import DEPTH_MAX, is_too_deep
from ....schema.exact import Test, never
from ....schema.field_types import as_text
from ....schema.models import encoder_with, is_model, model_data
from ....schema.type_info import fields_of
from ..hints import inner_values
from .comparison import Difference

PATH_STEPS_MAX: Final = 4
"""An error names this many fields and items on the way to a value that cannot be encoded or decoded."""

CONVERTED_ITEMS_MAX: Final = 1 << 20
"""The maximum length of a collection that must be converted for msgspec. A `range` could exceed the memory."""

_LEVEL_FRAMES: Final = 4
_OTHER_FRAMES: Final = 50
"""The stack frames that the check of a value needs in addition to `_LEVEL_FRAMES` for each level of nesting."""

_TOO_DEEP: Final = (
    f"it has more than {DEPTH_MAX} levels, or contains itself: refer to other records by their keys"
)

_decoder_of: Final[Callable[[Any], Callable[[bytes], Any]]] = lru_cache(maxsize=1_024)(decoder_of)


class Checks(Enum):
    """Selects the version of the check that a written value would be read back unchanged."""

    AS_WRITTEN = auto()
    FORMER = auto()
    """The check for entries with a feature level before `Rule.STORED_AS_WRITTEN` (`before_rules_7`)."""
    EITHER = auto()
    """A value passes if the current check or that of earlier feature levels accepts it.

    The initial rows of an object need this, because they must be valid at all feature levels.
    """


@encoded_as(
    "totora.machines.values.written.check:Unstorable",
    "totora.machines.tables.codec:Unstorable",
    "totora.machines.written.check:Unstorable",
)
class Unstorable(Exception):
    """A value would not be read back as it is."""

    def __init__(self, difference: Difference) -> None:
        self.difference: Final = difference


IS_CONVERTING: Final = ContextVar("is_converting", default=False)
"""Whether a collection inside a value is being converted to built-in types, so that it can be encoded.

A view of a table raises TypeError while this is set, because a table cannot be stored inside another value.
"""


def _plain(value: Any) -> Any:
    """Convert a model or collection that msgspec cannot encode into built-in types.

    `Comparison` decides later whether the annotation allows its class.
    """
    is_collection = isinstance(value, Mapping | Sequence | AbstractSet) and not isinstance(value, str | bytes)
    if not is_collection or is_model(type(value)):
        return model_data(value)
    token = IS_CONVERTING.set(True)
    try:
        if len(value) > CONVERTED_ITEMS_MAX:
            raise ValueError(f"a {type(value).__name__} has at most {CONVERTED_ITEMS_MAX:,} items")
        return dict(value) if isinstance(value, Mapping) else list(islice(value, CONVERTED_ITEMS_MAX))
    finally:
        IS_CONVERTING.reset(token)


encode_written: Final = encoder_with(_plain)


class Check(NamedTuple):
    """Encodes values of one type, and refuses those that would not be read back as they are.

    That depends only on the value, so all replicas decide alike.

    difference: compares the written value with the decoded one.
    finish: makes the stored bytes from the encoded and the decoded value. If it is None, the encoded value is stored.
    is_exact: recognizes values that would certainly decode unchanged, so that decoding can be skipped.
    """

    decode: Callable[[bytes], Any]
    difference: Callable[[Any, Any], Difference | None]
    finish: Callable[[bytes, Any], bytes] | None = None
    encode: Callable[[Any], bytes] = encode_written
    depth_max: int = DEPTH_MAX
    is_exact: Test = never

    def stored(self, value: Any) -> bytes:
        """Check a value, and return the bytes to store.

        Raises Unstorable if it would not be read back as it is, or RecursionError if the caller has left too little of
        the stack.
        """
        encoded = None
        finish = self.finish
        try:
            encoded = self.encode(value)
            # Usually the classes of the value prove that it is read back unchanged, so it needs no decoding.
            if self.is_exact(value):
                return encoded if finish is None else finish(encoded, value)
            # Each level of nesting needs at least one byte, so a short encoding cannot be too deep.
            if len(encoded) > self.depth_max and is_too_deep(encoded, self.depth_max):
                found = self._without_encoding(value)
            else:
                read = self.decode(encoded)
                differs = self.difference(value, read)
                if differs is None:
                    return encoded if finish is None else finish(encoded, read)
                found = differs
        except BaseException as error:  # The code of a record may raise anything, even SystemExit.
            if is_no_refusal(error) or (isinstance(error, RecursionError) and self._lacks_stack(encoded)):
                raise
            found = self._without_encoding(value) if encoded is None else self._without_decoding(value, error)
            raise Unstorable(found) from error
        raise Unstorable(found)

    def _lacks_stack(self, encoded: bytes | None) -> bool:
        """Whether the nesting depth of a value can explain a RecursionError.

        Otherwise the code of its classes has caused the error, and does so on all replicas.
        """
        frames = _free_frames(_LEVEL_FRAMES * self.depth_max + _OTHER_FRAMES) - _OTHER_FRAMES
        if encoded is None:
            return frames < self.depth_max
        return frames < 0 or is_too_deep(encoded, frames // _LEVEL_FRAMES)

    def _without_encoding(self, value: Any) -> Difference:
        """Return the place in a value that cannot be encoded or is too deep, and the reason."""
        path = ""
        why = self._problem(value, 0) or _TOO_DEEP
        for level in range(1, PATH_STEPS_MAX + 1):
            for step, inner in _steps(value):
                if problem := self._problem(inner, level):
                    path += step
                    why = problem
                    value = inner
                    break
            else:
                break
        return Difference(path, why)

    def _without_decoding(self, value: Any, error: BaseException) -> Difference:
        """Return the place in a value whose decoding has raised this error, and the reason."""
        if isinstance(error, msgspec.ValidationError):  # The text of this error already has the path.
            return Difference("", _described(error))
        path = self._rejecting(value, type(error), 0)
        return Difference(path or "", _described(error))

    def _problem(self, value: Any, level: int) -> str | None:
        error = failure_of(lambda: _require_depth(self.encode(as_text(value)), self.depth_max - level))
        if error is None:
            return None
        return _TOO_DEEP if isinstance(error, RecursionError) else _described(error)

    def _rejecting(self, value: Any, kind: type, level: int) -> str | None:
        """Return the path of the innermost record whose decoding raises this kind of error, or None."""
        if level < PATH_STEPS_MAX:
            for step, inner in _steps(value):
                path = self._rejecting(inner, kind, level + 1)
                if path is not None:
                    return step + path
        is_inner_record = level > 0 and bool(fields_of(type(value)))
        if not is_inner_record:
            return None
        error = failure_of(lambda: _decoder_of(type(value))(self.encode(value)))
        return "" if type(error) is kind else None


def is_no_refusal(error: BaseException) -> bool:
    """Whether an error says nothing about the value: it is one of the host, or it interrupts the command from outside."""
    is_interrupt = not isinstance(error, Exception) and type(error).__module__.startswith("totora.")
    return is_interrupt or isinstance(error, MemoryError | LocalFailure | KeyboardInterrupt)


def failure_of(function: Callable[[], object]) -> BaseException | None:
    """Call a function that runs the user's code, and return its exception, or None if it succeeds.

    Errors of the host and interruptions are raised instead (`is_no_refusal`).
    """
    try:
        function()
    except BaseException as error:
        if is_no_refusal(error):
            raise
        return error
    return None


def _described(error: BaseException) -> str:
    texts = [type(error).__name__]
    failure_of(lambda: texts.append(str(error).encode(errors="backslashreplace").decode()))
    return ": ".join(texts)


def _require_depth(encoded: bytes, depth_max: int) -> None:
    if is_too_deep(encoded, depth_max):
        raise RecursionError


def _free_frames(count_max: int) -> int:
    """Return the number of nested calls that are still possible from here, but at most `count_max`."""
    try:
        return count_max and 1 + _free_frames(count_max - 1)
    except RecursionError:
        return 0


def _steps(value: Any) -> list[tuple[str, Any]]:
    """List the values directly inside a value with their steps of a path, as far as they can be read."""
    found: list[tuple[str, Any]] = []
    failure_of(lambda: found.extend(islice(inner_values(value), CONVERTED_ITEMS_MAX)))
    return found
