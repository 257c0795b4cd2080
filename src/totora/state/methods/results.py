"""The types of the results of methods, and the limits of those that are kept for idempotency keys."""

from collections.abc import Callable
from typing import Any, Final

from ...errors import ConfigurationError
from ...raft.wire.results import listed
from ...schema.decoding import decoder_of
from ...schema.hints import custom_types, refused
from ...schema.matching import Matching, Mismatch, NewMatching, Purpose, matching_of
from ...schema.models import is_model
from ...schema.schema import Schema
from ...schema.schema_reader import schema_of, unsupported
from ...schema.translation import ToStored
from ...schema.type_info import types_in

KEYS_MAX: Final = 250_000
RETENTION_NS: Final = 24 * 3_600 * 1_000_000_000
OUTCOMES_BYTES_MAX: Final = 64 << 20
"""The limits of idempotency keys. They decide the effect of entries, so other values need a new feature level."""

EXPIRED_MAX: Final = 8
"""The most expired idempotency keys that are removed when a new key is stored."""


def result_schema(returns: Any) -> Schema:
    """Return the schema of a result. Its annotation need not be one that msgspec supports."""
    try:
        is_supported = bool(types_in(returns))
    except NameError:
        is_supported = False
    return schema_of(returns, allows_custom=True) if is_supported else Schema("any")


def query_schema(message: type) -> Schema:
    """Return the schema of the arguments of a query."""
    try:
        return result_schema(message)
    except ConfigurationError:
        # An unsupported type is no error here, because a query that only nodes call may have arguments of any type.
        return Schema("any")


def result_decoder(returns: Any, name: str) -> Callable[[bytes], Any]:
    """Return the function that decodes the results of the method `name`.

    Raises ConfigurationError for an invalid annotation, or one with a model that is not supported.
    """
    if models := list(filter(is_model, custom_types(returns))):
        raise ConfigurationError(f"the result of {name} {refused(models, 'which cannot be sent')}")
    try:
        return decoder_of(returns)
    except TypeError as error:
        raise unsupported(f"the result of {name}:", returns, error) from error


def result_translation(schema: Schema) -> ToStored:
    """Return the conversion that gives a result the form that clients of earlier versions read.

    These clients ignore added fields, except in closed records.
    """
    return ToStored(schema, 1) if any(record.is_closed for record in schema.records) else ToStored(schema)


def read_result(values: bytes, written: bytes, read: bytes, kind: NewMatching = Matching) -> bytes:
    """Convert the encoded result of one call from the schema `written` to the schema `read`.

    The result stays unchanged if a schema is empty, which means unknown. Raises Mismatch if the two do not fit.
    """
    if not written or not read or written == read:
        return values
    matching = matching_of(written, read, Purpose.RESULT, kind)
    if matching.missing and matching.extra:
        # One field is missing and another is unknown, so a field may have been renamed. Its default would then be a
        # wrong value.
        raise Mismatch(matching.missing[0])
    return listed([matching.readable(values[1:])])
