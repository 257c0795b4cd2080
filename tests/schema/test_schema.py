"""The wire form of types: known digests that every supported version of Python and msgspec reproduces, and what differs.

This file also runs by itself, without pytest. It then checks the known digests alone, in any interpreter that has msgspec:

    PYTHONPATH=src python -m tests.schema.test_schema
"""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path
from typing import (
    Annotated,
    Any,
    Final,
    Literal,
)

import msgspec
import pytest

import totora
from tests.schema.schema_types import (
    EVERYTHING,
    Box,
    Color,
    Delete,
    Order,
    Put,
    Tree,
)
from totora.errors import ConfigurationError
from totora.schema.compatibility import difference
from totora.schema.schema import Schema
from totora.schema.schema_reader import schema_of

KNOWN: Final = """
any 15796df97133ff845ca50e8a4eaab3aa
none 8a132c06b35dbb75f380082bc93eeb16
bool a83c2570d69ecac5efaceb4b24a20269
int 9a99f151e6725b55bbf8745d935c57be
float c2c895c58823afb04481a1423c9be01d
str 3854e2ebad716ec125f2c17d8cefaaf8
bytes 395aa618d029c93ec16ff191143370bf
times 117cc4c11b0e3685f9ea19713558a28a
time zone 6fabe1ba54f656c3ad75e3851bf62622
id 051c33fe98935572de49895a31f690cb
number bbc329628a45ef4cabd92db37dc0197c
limits 6e95f1d8bbf8f2375d9c9f1a8880fe56
text limits c8a05eae8d312be099f8b82c166fc468
new type 3854e2ebad716ec125f2c17d8cefaaf8
list 1a23f4634c77fc396c499d70bc6c1ec9
set 8cfc921650aa947ce73b0997de047827
dict 624a762b8eee3aa068550aaa31fb8e8b
dict of numbers 8632c4aa7ad732754cb0746ebf59dc5d
union 8b6f6050afd9d2840a68867b8aeda715
enum 7078039217cdb9203d4bc232e6c88f68
number enum b7af6091adb377438cc9bdb6eeac036e
literal 37328c242361dd004121599bbf24f3e8
struct 89bb6442c4b76afa7641be37aff35750
dataclass 47d30dce4b6756e9c01edd9bd8fe1aa7
named tuple a50d618f294e3d62ec707c1a86e438b9
typed dictionary b73b91afe4411eadbee334c6db8e2ebd
contains itself 8497f4ab2a8c0611eecb112ff7351752
generic 9e6b16e626e5284fbc1589e21ea73119
generic without type 60cea074005fba2fd965cd7a57e1fe9c
renamed fields d0876767ba26498255f4288eb41b7bf8
commands 986871bd4ef00079d0432cdee5839942
"""


def known() -> dict[str, str]:
    lines = (line.rpartition(" ") for line in KNOWN.strip().splitlines())
    return {name: digest for name, _, digest in lines}


def wrong_digests() -> list[str]:
    """Those that this interpreter and this msgspec compute otherwise."""
    digests = {name: schema_of(kind).digest.hex() for name, kind in EVERYTHING.items()}
    return [f"{name} {digest}" for name, digest in digests.items() if digest != known().get(name)]


def test_known_digests() -> None:
    assert not wrong_digests()
    assert list(known()) == list(EVERYTHING)


@pytest.mark.slow
def test_known_digests_without_docstrings() -> None:
    """`-OO` removes them, and this file then checks the digests as it does in any other interpreter."""
    source = Path(totora.__file__).parents[1]
    environment = {**os.environ, "PYTHONPATH": str(source), "PYTHONDONTWRITEBYTECODE": "1"}
    ended = subprocess.run(
        [sys.executable, "-OO", "-m", "tests.schema.test_schema"],
        cwd=Path(__file__).parents[2],
        env=environment,
        capture_output=True,
        text=True,
        check=False,
    )
    assert (ended.stdout, ended.stderr, ended.returncode) == ("", "", 0)


Other: Final[Any] = msgspec.defstruct(
    "Other", [("value", int), ("children", dict[str, Tree]), ("parent", Tree | None, None)]
)
Uncounted: Final[Any] = msgspec.defstruct("Uncounted", [("sku", str), ("count", int)])
Loose: Final[Any] = msgspec.defstruct("Loose", [("value", int), ("children", dict[str, Any])])


def struct(name: str, fields: list[tuple[Any, ...]], **options: Any) -> Any:
    return msgspec.defstruct(name, fields, **options)


# What is different in the program and equal on the wire.
EQUAL: Final[list[tuple[Any, Any]]] = [
    (struct("A", [("x", int)]), struct("B", [("x", int)], namespace={"__doc__": "Another docstring."})),
    (struct("A", [("x", int, 1)]), struct("A", [("x", int, 2)])),
    (struct("A", [("x", int), ("y", str)]), struct("A", [("y", str), ("x", int)])),
    (struct("A", [("x", int)], array_like=True), struct("A", [("y", int)], array_like=True)),
    (int | str, str | int),
    (Put | Delete, Delete | Put),
    (list[int], tuple[int, ...]),
    (Literal["red", "green"], Color),
    (Annotated[int, msgspec.Meta(ge=1)], Annotated[int, msgspec.Meta(ge=1, description="positive")]),
    (tuple[Tree, Tree], tuple[Tree, Other]),
]

# What is different on the wire, and how people are told.
DIFFERENT: Final[list[tuple[Any, Any, str]]] = [
    (int, str, "the type was int and is now str"),
    (list[int], list[str], "the type was list[int] and is now list[str]"),
    (list[int], set[int], "the type was list[int] and is now set[int]"),
    (int, Annotated[int, msgspec.Meta(ge=0)], "the type was int and is now int (ge 0)"),
    (Literal["a"], Literal["a", "b"], 'the type was one of "a" and is now one of "a", "b"'),
    (struct("A", [("x", int)]), struct("A", [("x", int | None)]), "`x` was int and is now None | int"),
    (struct("A", [("x", int)]), struct("A", [("x", int, 1)]), "`x` was required and is now optional"),
    (struct("A", [("x", int)]), struct("A", [("x", int), ("y", int)]), "`y` is new"),
    (struct("A", [("x", int), ("y", int)]), struct("A", [("x", int)]), "`y` was removed"),
    (
        struct("A", [("x", int)]),
        struct("A", [("x", int)], tag="A"),
        "the type was {x} and is now {type='A', x}",
    ),
    (
        struct("A", [("x", int)]),
        struct("A", [("x", int)], array_like=True),
        "the type was {x} and is now [x]",
    ),
    (
        struct("A", [("x", int), ("y", str)], array_like=True),
        struct("A", [("y", str), ("x", int)], array_like=True),
        "`y` was int and is now str",
    ),
    (
        struct("A", [("x", int), ("y", str)], array_like=True),
        struct("A", [("x", int)], array_like=True),
        "`y` was removed",
    ),
    (
        struct("A", [("order", list[Order] | None)]),
        struct("A", [("order", list[Uncounted] | None)]),
        "`order.count` was optional and is now required",
    ),
    (
        Box[Tree],
        Box[Loose],
        "`content.children` was dict[str, {value, children, parent}] and is now dict[str, any]",
    ),
]


def test_same_wire_format_gives_equal_schema() -> None:
    for former, now in EQUAL:
        one, other = schema_of(former), schema_of(now)
        assert difference(one, other) is None, (former, now)
        assert one.digest == other.digest, (former, now)


def test_difference_is_found_and_named() -> None:
    for former, now, message in DIFFERENT:
        one, other = schema_of(former), schema_of(now)
        assert str(difference(one, other)) == message
        assert difference(other, one) is not None
        assert one.digest != other.digest


def test_digest_and_a_comparison_agree() -> None:
    schemas = list(map(schema_of, EVERYTHING.values()))
    for one in schemas:
        for other in schemas:
            assert (one.digest == other.digest) == (difference(one, other) is None), (one, other)


def test_schema_is_serializable() -> None:
    """A data directory holds it as JSON, which a later version may have extended."""
    for kind in EVERYTHING.values():
        schema = schema_of(kind)
        written = msgspec.json.decode(msgspec.json.encode(schema))
        read = msgspec.json.decode(msgspec.json.encode({**written, "later": 1}), type=Schema)
        assert (read, read.digest) == (schema, schema.digest)


def test_type_that_cannot_be_encoded_is_refused() -> None:
    import pytest

    class Plain:
        pass

    for kind in (object, Plain, complex, list[Plain], 5, "str"):
        with pytest.raises(ConfigurationError, match="is not supported by msgspec"):
            schema_of(kind)


if __name__ == "__main__":
    sys.exit("\n".join(wrong_digests()) or None)
