"""Tests of which programs may open a data directory.

Their commands must have the same wire format, whatever computed the fingerprint.
"""

import json
import zlib
from typing import Any, ClassVar

import msgspec
import pytest

from tests.raft.storage.directory import WatchedDisk, disk_of, files_of
from tests.raft.storage.typed_logs import SHOP, Add, Take, codec, directory, opened
from totora.errors import ConfigurationError
from totora.raft.wire.entries import EntryCodec


class TakeFloat(msgspec.Struct, tag="Shop.take", array_like=True):
    sku: str
    count: float


class TakeText(msgspec.Struct, tag="Shop.take", array_like=True):
    sku: str
    amount: str


class More(msgspec.Struct, tag="Shop.more", array_like=True):
    sku: str


class Soon(msgspec.Struct, tag="Shop.soon", array_like=True):
    since: ClassVar[int] = 2
    sku: str


class Drop(msgspec.Struct, tag="Shop.drop", array_like=True):
    """A command that version 2 of the program added."""

    since: ClassVar[int] = 2
    sku: str


class DropAll(msgspec.Struct, tag="Shop.drop", array_like=True):
    since: ClassVar[int] = 2
    sku: str
    all: bool


def identity_of(disk: WatchedDisk) -> dict[str, Any]:
    fields: dict[str, Any] = json.loads(files_of(disk)["IDENTITY"].partition(b"\n")[0])
    return fields


def of_first_release(disk: WatchedDisk, fingerprint: bytes = b"f" * 16) -> WatchedDisk:
    """Return the directory as the first release writes it.

    fingerprint: the value that this release computed with its versions of Python and msgspec.
    """
    fields = identity_of(disk) | {"fingerprint": fingerprint.hex()}
    del fields["schemas"], fields["commands"], fields["takes_fingerprint"]
    line = json.dumps(fields, separators=(",", ":")).encode()
    checksum = f"crc32 {zlib.crc32(line):08x}".encode()
    return disk_of(files_of(disk) | {"IDENTITY": b"%s\n%s\n" % (line, checksum)})


def refused(disk: WatchedDisk, entries: EntryCodec[Any]) -> str:
    """Check that the program cannot open the directory, and that no file stays open.

    Return the error without the common prefix.
    """
    with pytest.raises(ConfigurationError) as raised:
        opened(disk, entries)
    assert disk.open_files == []
    assert disk.locks == set()
    prefix = "/disk holds entries of another type: "
    assert str(raised.value).startswith(prefix)
    return str(raised.value).removeprefix(prefix)


def test_first_release_directory_with_same_type_opens() -> None:
    """The fingerprint depends on the Python version, so it is not compared.

    The directory keeps it for nodes and clients of the first release.
    """
    disk = of_first_release(directory())
    opened(disk, SHOP).close()
    identity = identity_of(disk)
    assert identity["fingerprint"] == (b"f" * 16).hex()
    assert sorted(identity["commands"]) == ["Shop.add", "Shop.take"]
    store = opened(disk, SHOP)
    assert store.types.fingerprint == b"f" * 16
    store.close()


def test_first_release_directory_with_other_type_is_refused() -> None:
    """The error contains the command, the argument and the remedy."""
    assert refused(of_first_release(directory()), codec(TakeText, Add)) == (
        "entry 1: Shop.take: `amount`: Expected `str`, got `int`: go back to the former type; for a new kind of entry, "
        "add a struct with a tag and @evolved(since=2), "
        'or see "Commands without a tag" in the manual if the former type has none'
    )
    assert refused(of_first_release(directory()), codec(Take)).startswith("entry 2: ")


def test_fingerprint_of_plain_text_is_the_same_everywhere() -> None:
    """Any bytes may be valid text, so the existing entries are not checked."""
    numbers: EntryCodec[Any] = EntryCodec(int)
    disk = of_first_release(directory(numbers, [5]), numbers.fingerprint)
    assert refused(disk, EntryCodec(str)) == "start the node with the program that wrote them"
    opened(disk, numbers).close()


@pytest.mark.parametrize(
    ("now", "message"),
    [
        (
            codec(TakeFloat, Add),
            "Shop.take: `count` was int and is now float: go back to the former type; for a new",
        ),
        (codec(Take), "Shop.add was removed: go back to the former type"),
        (codec(Take, Add, More), "Shop.more is new: write @evolved(since=2) above its class"),
    ],
)
def test_changed_command_is_reported(now: EntryCodec[Any], message: str) -> None:
    """This also applies if the existing entries could be decoded.

    The directory does not change, so the previous program still works.
    """
    disk = directory()
    before = files_of(disk)
    assert refused(disk, now).startswith(message)
    assert files_of(disk) == before


def test_command_added_by_later_version_is_accepted() -> None:
    """The previous program can also return, until the new version is active."""
    disk = directory()
    opened(disk, codec(Take, Add, Drop, version=2)).close()
    opened(disk, codec(Take, Add, DropAll, version=2)).close()
    opened(disk, SHOP).close()


def test_activated_command_cannot_change() -> None:
    disk = directory(codec(Take, Add, Drop, version=2), [Drop("pear")], machine_version=2)
    assert refused(disk, codec(Take, Add, DropAll, version=2)) == (
        "Shop.drop: `all` is new: give it a constant default, and write @evolved(added={'all': 3}) above DropAll"
    )
    assert refused(disk, codec(Take, Add, Drop, Soon, version=2)) == (
        "Shop.soon is new: write @evolved(since=3) above its class"
    )


def test_log_without_commands_names_its_entry_type() -> None:
    disk = directory(EntryCodec(dict[str, int]), [{"pear": 1}])
    assert refused(disk, EntryCodec(dict[str, str])).startswith(
        "the type was dict[str, int] and is now dict[str, str]: go back to the former type"
    )
