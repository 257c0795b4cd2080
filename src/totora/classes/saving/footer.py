"""The last part of a snapshot of objects: the checksums of the state, and the program that wrote it.

A restore runs code of the user: `__post_init__` and `prepare()`. After an edit of that code, or in another
environment, it could change stored values without any command. So could an edit that makes different keys equal.
The footer shows this.
"""

from collections.abc import Iterable, Iterator, Mapping
from typing import Final

import msgspec

from ...errors import ConfigurationError, SnapshotFailed
from ...state.machine.checksums import differing, shown
from ..declaring.metadata import as_owner, is_ready_made, saved_of
from ..declaring.replicated import Replicated
from ..declaring.tables.attribute import row_attributes
from ..declaring.tables.store import stores_of
from ..plain.plain_values import PlainValues
from ..snapshots.capture import Capture
from ..snapshots.headers import extents_of, header_part
from ..snapshots.stored_types import formerly_recursive
from ..store.equal_rows import ALL
from ..values.attributes import read_part, state_of
from ..values.checksums import checksums_of
from ..values.hashed_keys import hashes_records
from ..values.layout import layout_of
from ..values.stored_fields import is_changed

_PREFIX: Final = "="
"""The prefix that marks a snapshot part as the footer.

The footer's text is stored in place of an attribute name, so that earlier releases ignore the part.
"""

_DECODE: Final = msgspec.json.Decoder(tuple[int, dict[str, int]]).decode


def footer_of(capture: Capture, program: int) -> list[bytes]:
    """Build the last part of a snapshot, which holds the state's checksums and identifies the program.

    All other parts of `capture` must be verified first. The list is empty if all objects are ready-made ones, such as
    `Dict`.

    program: the fingerprint of the program.
    """
    owners = [name for name, each in capture.objects.items() if not is_ready_made(type(each))]
    return [_encoded(owner, program, capture.saved_checksums) for owner in owners[:1]]


def _encoded(owner: str, program: int, checksums: Mapping[str, int]) -> bytes:
    text = msgspec.json.encode((program, checksums), order="sorted").decode()
    return header_part(owner, _PREFIX, text)


def read_footer(last_part: bytes) -> tuple[int, dict[str, int]]:
    """Read from a snapshot's last part which program wrote it, and the checksums of its state.

    A snapshot without a footer has program 0 and no checksums.
    """
    _, stored, _ = read_part(last_part)
    return _DECODE(stored.removeprefix(_PREFIX)) if stored.startswith(_PREFIX) else (0, {})


def without_checksums(last_part: bytes, labels: Iterable[str]) -> bytes:
    """Return the last part of a snapshot without the checksums of these attributes."""
    program, saved = read_footer(last_part)
    if not saved:
        return last_part
    for label in labels:
        for name in checksums_of(label, saved):
            del saved[name]
    return _encoded(read_part(last_part)[0], program, saved)


def heading_of(part: bytes) -> bytes:
    """Return a snapshot part without its value, which may be large. Footers and schemas lose nothing by this."""
    return part and msgspec.msgpack.encode((*read_part(part)[:2], None))


def _captured(objects: Mapping[str, Replicated]) -> Capture:
    group = next((as_owner(each).group for each in objects.values()), None)
    return Capture(
        objects, PlainValues, equal=extents_of(objects), database=group.database if group else None
    ).verify_all()


def changed_since(objects: Mapping[str, Replicated], last_part: bytes) -> list[str]:
    """Return the attributes and fields that have other checksums than when this program saved them."""
    try:
        return differing(read_footer(last_part)[1], _captured(objects).checksums)
    except Exception:  # The next checkpoint reports a state that cannot be saved.
        return []


def check_restored(
    objects: Mapping[str, Replicated], last_part: bytes, program: int, first_part: bytes | None = None
) -> list[str]:
    """Return the attributes and fields whose values a restore has changed, according to the snapshot's checksums.

    first_part: the snapshot part with the schemas.

    If another program has saved the snapshot, a change raises ConfigurationError instead. An unchanged program is never
    refused.
    """
    writer, saved = read_footer(last_part)
    objects = {name: each for name, each in objects.items() if not is_ready_made(type(each))}
    saved = {name: checksum for name, checksum in saved.items() if any(map(name.startswith, objects))}
    # The code of one object may change the others too.
    runs_code = any(_runs_code(type(each)) for each in objects.values())
    if writer == program:
        return changed_since(objects, last_part) if runs_code else []
    if first_part is not None:
        # Skip the attributes whose type was recursive in the snapshot, but has lost its recursive field.
        # Release 0.3.0 included the nested records in the checksums of the other fields, so those would differ now.
        prefixes = tuple(label + end for label in formerly_recursive(first_part, objects) for end in ".[")
        saved = {name: checksum for name, checksum in saved.items() if not name.startswith(prefixes)}
    if not runs_code:
        objects, saved = _with_hashed_records(objects, saved)
    if not (writer and objects):
        return []
    try:
        capture = _captured(objects)
    except SnapshotFailed as error:
        raise ConfigurationError(
            f"this program cannot save the state that it has restored: {error.why}"
        ) from error
    names = changed_by_prepare(objects) or differing(saved, capture.all_checksums)
    name = names[0] if names else next(_with_merged_keys(objects), None)
    if name is not None:
        raise ConfigurationError(
            f"this program changes the stored values of {shown(name)} when it restores them: change them in a "
            "@migration, not in __post_init__ or prepare(). If it is an index, prepare() need not "
            "rebuild it, because the snapshot contains it. Keys and members of sets must stay different"
        )
    return []


def changed_by_prepare(objects: Mapping[str, Replicated]) -> list[str]:
    """Return the attributes whose stored values `prepare()` changed at the last restore (`preparing`)."""
    return [
        f"{name}.{stored}" for name, each in objects.items() for stored in saved_of(each).changed_by_prepare
    ]


def _runs_code(kind: type[Replicated]) -> bool:
    """Whether a restore of this class runs code of the user."""
    variants = [
        each for attribute in state_of(kind).attributes.values() for each in attribute.layout.within()
    ]
    return kind.prepare is not Replicated.prepare or any(each.runs_code for each in variants)


def _with_hashed_records(
    objects: Mapping[str, Replicated], saved: dict[str, int]
) -> tuple[dict[str, Replicated], dict[str, int]]:
    """Return the objects that have records as keys or set members, and the checksums of those attributes."""
    paths = [
        (name, attribute.stored)
        for name, each in objects.items()
        for attribute in state_of(type(each)).attributes.values()
        if hashes_records(attribute.layout)
    ]
    checksums = dict(each for path in paths for each in checksums_of(".".join(path), saved).items())
    return {name: objects[name] for name, _ in paths}, checksums


def _with_merged_keys(objects: Mapping[str, Replicated]) -> Iterator[str]:
    """Yield the attributes that lose items in decoding, because distinct stored keys or set members become equal.

    Only attributes whose checksums cover the encoded bytes are examined, because such checksums cannot show that loss.
    """
    extents = extents_of(objects)
    for name, replica in objects.items():
        for each in row_attributes(state_of(type(replica)).attributes):
            if extents.get((name, each.stored)) == ALL and hashes_records(each.layout):
                codec, layout = each.codec, layout_of(each.row_hint)
                rows = (row for _, rows in stores_of(replica)[each.name].rows.spans() for row in rows)
                try:
                    is_kept = not any(
                        is_changed(codec.from_stored(row), codec.decode(row), layout) for row in rows
                    )
                except MemoryError:
                    raise
                except Exception:  # A hash function may raise anything.
                    is_kept = False
                if not is_kept:
                    yield f"{name}.{each.stored}"
