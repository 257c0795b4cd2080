"""Who is let in by its entry type: nodes and clients of one wire form, and those of the first release by their fingerprint."""

from dataclasses import replace
from typing import Any, Final

import msgspec
import pytest

from totora.errors import InvalidRequest
from totora.raft.core.configuration import Configuration, Member
from totora.raft.wire.entries import EntryCodec
from totora.raft.wire.frames import HANDSHAKE_BYTES_MAX
from totora.raft.wire.handshake import (
    Hello,
    Local,
    Refusal,
    Welcome,
    check_hello,
    disputed_version,
    encode_handshake,
)
from totora.schema.declarations import Declarations, Fact
from totora.schema.entry_types import COMMANDS_NAMED_MAX, EntryTypes, NodeTypes
from totora.version_numbers import library_version


def command(name: str, *fields: tuple[Any, ...], doc: str = "") -> Any:
    return msgspec.defstruct(name, fields, tag=name, array_like=True, namespace={"__doc__": doc})


TAKE: Final = command("Shop.take", ("sku", str), ("count", int))
TAKE_MORE: Final = command("Shop.take", ("sku", str), ("count", int), ("note", str, ""))
ADD: Final = command("Shop.add", ("sku", str))
LATER: Final = command("Shop.drop", ("sku", str))
LATER_CHANGED: Final = command("Shop.drop", ("sku", str), ("all", bool))


def types(*kinds: Any, later: Any = None) -> EntryTypes:
    union: Any = kinds[0]
    for kind in (*kinds[1:], *([] if later is None else [later])):
        union |= kind
    return EntryCodec[Any](union, {} if later is None else {later: 2}, 1 if later is None else 2).types


def node(id: int, program: EntryTypes, *, version: int = 1, **known: Any) -> Local:
    members = tuple(Member(id, "127.0.0.1", 7000 + id) for id in (1, 2))
    configuration = Configuration(members, frozenset((1, 2)), cluster_id=b"c" * 16)
    of_node = NodeTypes(known.pop("fingerprint", program.fingerprint), program, **known)
    address = members[id - 1].address
    store_id = bytes([id]) * 16
    return Local(id, store_id, 1, of_node, b"", address, b"c" * 16, configuration, 9, machine_version=version)


def of_first_release(hello: Hello, fingerprint: bytes) -> Hello:
    return msgspec.structs.replace(hello, commands=None, fingerprint=fingerprint)


def refusal_text(hello: Hello, acceptor: Local) -> str | None:
    """The refusal; None: it is let in."""
    answer = check_hello(hello, acceptor, None)
    return answer.text if isinstance(answer, Refusal) else None


def test_only_wire_format_is_compared() -> None:
    documented = types(command("Shop.take", ("sku", str), ("count", int), doc="Take some."), ADD)
    acceptor = node(1, types(TAKE, ADD))
    assert documented.fingerprint != acceptor.types.fingerprint
    for role in ("control", "client"):
        assert refusal_text(node(2, documented).hello(role, 1), acceptor) is None


def test_refusal_names_the_command() -> None:
    acceptor = node(1, types(TAKE, ADD))
    hello = node(2, types(TAKE_MORE, ADD)).hello("client", 1)
    assert refusal_text(hello, acceptor) == (
        "the client has another entry type than node 1, which has the command Shop.take(sku: str, count: int): "
        "give it the cluster's machine, objects or entry_type"
    )
    hello = node(2, types(TAKE, ADD, LATER)).hello("control", 1)
    assert refusal_text(hello, acceptor) == (
        "node 2 has another entry type than node 1, which lacks some of its commands: give all the same"
    )
    lines = node(1, EntryCodec(str).types)
    assert (
        refusal_text(hello, lines)
        == "node 2 has another entry type than node 1, where an entry is plain str: give all the same"
    )


def test_program_with_later_commands_works_with_the_one_before() -> None:
    newer, older = node(2, types(TAKE, ADD, later=LATER), version=2), node(1, types(TAKE, ADD))
    assert refusal_text(newer.hello("control", 1), older) is None
    assert refusal_text(older.hello("control", 2), newer) is None


def test_two_programs_of_one_version_have_the_same_commands() -> None:
    """Before it is in force they may differ, unless the peer runs release 0.4.0 or both found a new cluster."""
    one = node(1, types(TAKE, later=LATER), version=2)
    hello = node(2, types(TAKE, later=LATER_CHANGED), version=2).hello("control", 1)
    assert refusal_text(hello, one) is None
    assert disputed_version(hello, one) == 2
    assert refusal_text(hello, replace(one, version_in_force=2)) == (
        "node 2 has another entry type than node 1 in version 2, which is in force: give all the same"
    )
    assert hello.commands is not None
    earlier = msgspec.structs.replace(hello, commands=msgspec.structs.replace(hello.commands, versions=()))
    founder = msgspec.structs.replace(hello, cluster_id=None)
    for dialler, acceptor in (earlier, one), (founder, replace(one, cluster_id=None)):
        assert refusal_text(dialler, acceptor) == (
            "node 2 has another entry type than node 1, though both say that they are of the same version: give all the same"
        )


def test_release_of_totora_may_add_commands_to_its_own_objects() -> None:
    """The program and its version stay the same."""
    union: Any = TAKE | LATER
    newer = EntryCodec[Any](union, {LATER: library_version(1)}, library_version(1) | 1).types
    assert refusal_text(node(2, newer).hello("control", 1), node(1, types(TAKE))) is None
    assert refusal_text(node(2, types(TAKE)).hello("control", 1), node(1, newer)) is None


def test_first_release_is_accepted_by_stored_fingerprint() -> None:
    """This Python may compute another one."""
    acceptor = node(1, types(TAKE), fingerprint=b"of the cluster")
    hello = node(2, types(TAKE)).hello("control", 1)
    assert acceptor.hello("control", 2).fingerprint == b"of the cluster", "it is told to that release too"
    for fingerprint in (b"of the cluster", types(TAKE).fingerprint):
        assert refusal_text(of_first_release(hello, fingerprint), acceptor) is None
    assert refusal_text(of_first_release(hello, b"another"), acceptor) is not None


def test_untyped_client_is_accepted() -> None:
    hello = node(2, EntryTypes(b"")).hello("client", 1)
    assert isinstance(check_hello(hello, node(1, types(TAKE)), None), Welcome)


@pytest.mark.slow
@pytest.mark.parametrize("name", ["x" * 300, "\u4e2d" * 300, "a\nb\x1b[31m"])
@pytest.mark.parametrize("count", [1, COMMANDS_NAMED_MAX, COMMANDS_NAMED_MAX + 1])
def test_any_program_fits_in_handshake(name: str, count: int) -> None:
    """In any script, and without what a terminal would obey."""
    commands = [command(f"{name}.{number}", ("text", str)) for number in range(count)]
    acceptor, other = node(1, types(*commands)), node(2, types(TAKE))
    longest = msgspec.structs.replace(
        acceptor.hello("control", 1 << 62),
        host="h" * 255,
        incarnation=1 << 62,
        membership=1 << 62,
        declarations=Declarations.of(Fact((1 << 31) - each, ()) for each in range(20)),
    )
    refusal = check_hello(other.hello("client", 1), acceptor, None)
    assert isinstance(refusal, Refusal)
    assert refusal.text.isprintable()
    is_named = "where an entry is" in refusal.text or "which has the command" in refusal.text
    assert is_named == (count <= COMMANDS_NAMED_MAX)
    for message in (longest, refusal):
        assert len(b"".join(encode_handshake(message))) < HANDSHAKE_BYTES_MAX


def test_errors_about_a_call_name_the_argument() -> None:
    codec: EntryCodec[Any] = EntryCodec(TAKE | ADD)
    for call, problem in (
        (TAKE("pear", "1"), "Shop.take: `count`: Expected `int`, got `str`"),
        (ADD(object()), "Shop.add: Encoding objects of type object is unsupported"),
    ):
        with pytest.raises(InvalidRequest) as raised:
            codec.encode(call)
        assert str(raised.value) == problem
