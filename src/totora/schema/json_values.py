"""`JsonForm`: converts the values of one type to JSON and back, without loss.

Records are objects, collections are arrays, and times, UUIDs and decimals are text. What JSON lacks is an object with
one key that begins with `$`, see `json_scalars`.

Reading only reshapes the data into its MessagePack form. The usual decoder then checks it, so that a type means here
what it means in the log. Decoding may run code of the user, and joins equal keys. So the value is then written again,
and must mean what was given, see `json_comparison`.
"""

from collections.abc import Callable
from functools import cached_property, partial
from hashlib import blake2b
from typing import Any, Final

import msgspec
from msgspec import UNSET
from msgspec import inspect as mi

from .decoding import checking_decoder_of, decoder_of, validating_decoder_of
from .evolution import evolution_of
from .json_comparison import require_same
from .json_places import SORTED, UNTYPED, Invalid, Places, Purpose, members_of
from .type_info import ModelType, RecordInfo, class_of, type_info, walk

_Convert = Callable[[Any], Any]

_PACK: Final = msgspec.msgpack.Encoder().encode


class JsonForm:
    """The JSON form of the values of one type. Raises TypeError or NameError if msgspec does not support the type.

    `Any` and classes that msgspec does not know are written by the classes of their values.
    """

    def __init__(self, hint: Any) -> None:
        self._hint, self._info = hint, type_info(hint)
        self._exact, self._shown, self._compared = (Places(each).of(self._info) for each in Purpose)
        self._is_compared_exactly: Final = not any(map(_is_compared_differently, walk(self._info)))

    def to_json(self, value: Any) -> Any:
        """Return the value as dictionaries, lists and scalars that JSON can represent. Sets are sorted."""
        return self._exact.write(value)

    def shown(self, value: Any) -> Any:
        """Return a value as JSON data for display: pydantic's secrets are masked, and unset fields are not listed."""
        return self._shown.write(value)

    def compared(self, value: Any, exact: Any = UNSET) -> bytes:
        """Return bytes that are equal if two values have the same data, in every process and for every order of sets
        and keys.

        exact: the result of `to_json`, if the caller has it.
        """
        return SORTED(
            exact if self._is_compared_exactly and exact is not UNSET else self._compared.write(value)
        )

    def digest(self, value: Any, exact: Any = UNSET) -> str:
        """Return a short hash of a value's data.

        A field that is declared with `added=` does not change the hash while it has its default.
        """
        return _hashed(self.compared(value, exact))

    def digest_of_json(self, data: Any) -> str:
        """Return the digest of the value for which `to_json` gave this data.

        Decoding the data might give another value.
        """
        return _hashed(SORTED(_checked(self._compared.rewrite, data)))

    def from_json(self, data: Any, *, validate: bool = False) -> Any:
        """Decode a value from the result of `to_json` or `json_scalars.parse`.

        Raises ValueError, with the path of the wrong part, if the data is no value of the type.

        validate: refuse pydantic models that their validators refuse or change. Stored models have passed them before.
        """
        value = _checked(self._validating if validate else self._decode, self.packed(data))
        self.require_same(data, self.to_json(value))
        return value

    def packed(self, data: Any) -> bytes:
        """Convert JSON data to the MessagePack encoding of its value. This is the first step of `from_json`."""
        return bytes(_checked(lambda each: _PACK(self._exact.read(each)), data))

    def unpacked(self, packed: bytes) -> Any:
        """Decode the result of `packed`. Raises ValueError if it is no value of the type."""
        return _checked(self._decode, packed)

    def require_same(self, data: Any, written: Any) -> None:
        """Check that decoding has not changed the meaning of JSON data, and raise ValueError if it has.

        written: the result of `to_json` for the decoded value.
        """
        _checked(partial(require_same, self._exact, data), written)

    def takes_numbers(self, *, are_integers: bool) -> bool:
        """Whether the type accepts JSON numbers: integers with `are_integers`, and otherwise those with a fraction."""
        kinds = (*UNTYPED, mi.FloatType, mi.IntType) if are_integers else (*UNTYPED, mi.FloatType)
        return any(isinstance(each, kinds) for each in members_of(self._info))

    def check_models(self, packed: bytes) -> None:
        """Raise ValueError if the validators of a pydantic model in the result of `packed` refuse it."""
        _checked(self._checking, packed)

    @cached_property
    def _checking(self) -> _Convert:
        return checking_decoder_of(self._hint)

    @cached_property
    def _decode(self) -> _Convert:
        return decoder_of(self._hint)

    @cached_property
    def _validating(self) -> _Convert:
        return validating_decoder_of(self._hint)


def _hashed(compared: bytes) -> str:
    return blake2b(compared, digest_size=8).hexdigest()


def _checked(convert: _Convert, data: Any) -> Any:
    try:
        return convert(data)
    except Invalid as error:
        raise ValueError(f"{error.why} - at `${error.path}`" if error.path else error.why) from None
    except RecursionError:
        raise ValueError("it is nested too deeply") from None
    except MemoryError, ValueError:
        raise
    except Exception as error:
        # Decoding runs the user's `__post_init__`, which may raise any error.
        raise ValueError(f"{type(error).__name__}: {error}") from error


def _is_compared_differently(info: mi.Type) -> bool:
    if isinstance(info, mi.DictType):
        return not isinstance(info.key_type, mi.StrType | mi.IntType)
    return isinstance(info, (ModelType, *UNTYPED)) or (
        isinstance(info, RecordInfo) and bool(evolution_of(class_of(info)).added)
    )
