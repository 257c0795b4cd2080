"""The digests by which a retry with an idempotency key is recognised. They are equal in every process and program version.

A call has up to three. Its *fingerprint* is that of release 0.3.0, which never changes, because keys outlive an upgrade
and clients of both releases may send the same call. It depends on the order of items in some places: in the values of
ready-made objects, and in and around keys that are sets or records. Its *digest* depends on no order. The third also
leaves out all defaults, so that it stays the same if a field is added without a version. A retry matches if any of them
is known.
"""

from collections.abc import Sequence
from itertools import groupby
from typing import Any, Self

from ...schema.copies import with_fields
from ...schema.type_info import SetField
from ...state.methods.digests import Digests, hashed, sorted_copy
from .hints import in_order


class KeyWithValues(str):
    """An idempotency key for a command whose arguments of type `bytes` are encoded values, as in `Dict.put`.

    values: the `Fingerprints.canonical` forms of each. Only the caller has them, because a set is encoded like a list.
    """

    __slots__ = ("values",)

    values: Sequence[tuple[bytes, bytes]]

    def __new__(cls, key: str, values: Sequence[tuple[bytes, bytes]]) -> Self:
        self = super().__new__(cls, str.__str__(key))
        self.values = values
        return self


class Fingerprints(Digests):
    def of_call(self, message: Any, key: str, assign: SetField) -> list[bytes]:
        """Return the up to three digests by which a retry of this call is recognised.

        They are its fingerprint, a digest that ignores order, and one that also ignores defaults. Each is left out if
        it equals the one before.
        """
        if isinstance(key, KeyWithValues):
            forms = [
                self._encoded(_with_values(message, each, assign))
                for each in dict.fromkeys(zip(*key.values, strict=True))
            ]
        else:
            forms = list(self.canonical(message, assign))
        return [
            hashed(each) for each, _ in groupby((self._encoded(in_order(message, assign=assign)), *forms))
        ]


def _with_values(message: Any, values: Sequence[bytes], assign: SetField) -> Any:
    rest = iter(values)
    return sorted_copy(
        with_fields(message, lambda field: next(rest) if type(field) is bytes else field), assign
    )
