"""Reads etcd's configuration file."""

import json
from collections.abc import Iterator
from contextlib import suppress
from itertools import chain
from pathlib import Path
from typing import Any, Final, cast

import yaml

from ..support.exits import Unusable
from .flags import Flags
from .table import KNOWN, SWITCHES

FILE_BYTES_MAX: Final = 256 << 10

EXPANDED_MAX: Final = 4 * FILE_BYTES_MAX
"""The maximum size of a configuration file with its YAML aliases expanded, in values plus their characters."""

_CLIENT_KEYS: Final = (
    "auto-tls cert-file client-cert-auth client-cert-file client-key-file key-file trusted-ca-file"
)
_SECTIONS: Final = {
    "client-transport-security": {
        **{key: key for key in _CLIENT_KEYS.split()},
        "allowed-cn": "client-cert-allowed-cn",
        "allowed-hostname": "client-cert-allowed-hostname",
    },
    "peer-transport-security": {
        **{key: f"peer-{key}" for key in _CLIENT_KEYS.split()},
        "allowed-cn": "peer-cert-allowed-cn",
        "allowed-hostname": "peer-cert-allowed-hostname",
        "skip-client-san-verification": "peer-skip-client-san-verification",
    },
    "discovery-config": {"endpoints": "discovery-endpoints"},
}
"""The nested sections of etcd's configuration file, with the flag that each of their keys stands for."""

_TOP: Final = (
    KNOWN - {flag for keys in _SECTIONS.values() for flag in keys.values()} - {"config-file", "version"}
)
_WORDS: Final = {"y": "true", "yes": "true", "on": "true", "n": "false", "no": "false", "off": "false"}


class _Loader(yaml.SafeLoader):
    """A YAML loader that keeps values as they are written, because the flag decides whether `off` or `010` is text."""


def _text(loader: _Loader, node: Any) -> str:
    return str(loader.construct_scalar(node))


for _kind in ("bool", "float", "int", "timestamp", "value"):
    _Loader.add_constructor(f"tag:yaml.org,2002:{_kind}", _text)


def read_file(file: Path) -> Flags:
    """Read the flags in etcd's configuration file.

    As in etcd, unknown keys are no error. Raises Unusable if the file is unreadable or invalid.
    """
    values: dict[str, str] = {}
    spellings: dict[str, str] = {}
    unknown: list[str] = []
    for key, name, value in _entries(file, _load(file)):
        if name is None:
            unknown.append(key)
            continue
        spellings[name] = key
        parts = cast("list[object]", value) if isinstance(value, list) else [value]
        if not all(isinstance(part, str | bool | None) for part in parts):
            raise Unusable(f"{key} in {file} needs a value or a list: check the indentation after it")
        try:
            text = _with_joined_surrogates(",".join(_part_text(part) for part in parts if part is not None))
        except UnicodeError:
            raise Unusable(f"{key} in {file} has an escape for half of a character: complete it") from None
        if "\N{REPLACEMENT CHARACTER}" in text or "\0" in text:
            raise Unusable(f"{key} in {file} has an invalid character: save the file as UTF-8")
        values[name] = _WORDS.get(text.lower(), text) if name in SWITCHES else text
    ignored = {f"etcd has no such key at this place of {file}": unknown} if unknown else {}
    return Flags({name: text for name, text in values.items() if text}, spellings, ignored, str(file))


def _part_text(part: object) -> str:
    """Convert a value of the file to the text of a flag. Only a file in JSON has booleans, because YAML keeps text."""
    return json.dumps(part) if isinstance(part, bool) else str(part).strip()


def _with_joined_surrogates(text: str) -> str:
    """Join each pair of UTF-16 surrogates into one character. Raises UnicodeError for a lone surrogate.

    JSON writes a character beyond U+FFFF as two escapes. PyYAML keeps them apart, as in JSON with comments.
    """
    return text.encode("utf-16", "surrogatepass").decode("utf-16")


def _entries(file: Path, document: object) -> Iterator[tuple[str, str | None, object]]:
    """Yield each key of a configuration file with the name of its flag, or None if it is unknown, and its value."""
    for key, value in _items(document, str(file)):
        if key in _SECTIONS:
            for inner, inner_value in _items(value, f"{key} in {file}"):
                yield f"{key}.{inner}", _SECTIONS[key].get(inner), inner_value
        else:
            yield key, key if key in _TOP else None, value


def _items(mapping: object, where: str) -> list[tuple[str, object]]:
    """Return the items of a mapping in the file, with the keys in lower case, because etcd ignores their case."""
    if not isinstance(mapping, dict | None):
        raise Unusable(f"{where} needs lines such as `key: value`")
    return [(str(key).lower(), value) for key, value in cast("dict[Any, object]", mapping or {}).items()]


def _load(file: Path) -> object:
    """Read a configuration file as JSON, or else as YAML, of which only the first document counts.

    Raises Unusable if it is unreadable, too large or invalid.
    """
    try:
        with file.open("rb") as opened:
            data = opened.read(FILE_BYTES_MAX + 1)
    except OSError as error:
        raise Unusable(f"cannot read {file}: {error.strerror}") from error
    if len(data) > FILE_BYTES_MAX:
        raise Unusable(f"{file} has more than {FILE_BYTES_MAX:,} bytes: give the configuration file of etcd")
    # Invalid bytes are replaced and not refused, because the comments in the file may have another encoding.
    text = data.decode("utf-8-sig", "replace")
    if "\0" in text:
        raise Unusable(f"{file} has a null character, as text in UTF-16 does: save the file as UTF-8")
    # Try JSON first, because PyYAML refuses or changes some characters that JSON allows in text.
    with suppress(ValueError, RecursionError):
        return json.loads(text, parse_int=str, parse_float=str, parse_constant=str)
    try:
        # Tabs become spaces, because etcd's parser accepts tabs around values and PyYAML does not.
        return _first_document(file, text.expandtabs())
    except yaml.MarkedYAMLError as error:
        line = "" if error.problem_mark is None else f", line {error.problem_mark.line + 1}"
        raise Unusable(f"{file}{line} is not valid YAML: {error.problem}") from error
    except (yaml.YAMLError, RecursionError) as error:
        raise Unusable(f"{file} is not valid YAML: {str(error).splitlines()[0]}") from error


def _first_document(file: Path, text: str) -> object:
    """Parse the first YAML document. Raises Unusable if its aliases would expand it beyond `EXPANDED_MAX`.

    The size is checked before the values are built, while aliases are still only references.
    """
    loader: Any = _Loader(text)
    if not loader.check_node():
        return None
    node = loader.get_node()
    if _expanded_size(node, {}) > EXPANDED_MAX:
        raise Unusable(
            f"the aliases in {file} expand it to more than {EXPANDED_MAX:,} characters: write the values instead"
        )
    return loader.construct_document(node)


def _expanded_size(node: yaml.Node, sizes: dict[yaml.Node, int]) -> int:
    if node not in sizes:
        # This provisional size exceeds the limit, so that a YAML node which contains itself is refused.
        sizes[node] = EXPANDED_MAX + 1
        if isinstance(node, yaml.ScalarNode):
            size = len(node.value)
        else:
            parts = chain.from_iterable(node.value) if isinstance(node, yaml.MappingNode) else node.value
            size = sum(_expanded_size(part, sizes) for part in parts)
        sizes[node] = min(size, EXPANDED_MAX) + 1
    return sizes[node]
