"""`Flags`: the values of etcd's flags, read as Go reads them."""

import re
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from ...config import check_member, parse_host_port
from ...errors import ConfigurationError
from ...types import Address, format_address
from ..support.exits import Unusable

SHOWN_CHARS_MAX: Final = 200
"""The maximum number of characters of a flag's value that an error message shows."""

_TRUE: Final = ("1", "t", "true")
_FALSE: Final = ("0", "f", "false")
_UNITS_S: Final = {"ns": 1e-9, "us": 1e-6, "µs": 1e-6, "μs": 1e-6, "ms": 1e-3, "s": 1, "m": 60, "h": 3_600}
_FLOAT: Final = re.compile(r"[0-9]+(\.[0-9]*)?([eE][+-]?[0-9]+)?")
_PART: Final = re.compile(rf"([0-9]+(?:\.[0-9]*)?|\.[0-9]+)({'|'.join(_UNITS_S)})")
_URL: Final = re.compile(r"(https?)://(?:[^/?#]*@)?([^/?#@]+):0*([1-9][0-9]*)?(?:[?#].*)?", re.IGNORECASE)


class Url(NamedTuple):
    """An address, and whether it uses TLS."""

    scheme: str
    address: Address

    def __str__(self) -> str:
        return f"{self.scheme}://{format_address(self.address)}"

    @property
    def port(self) -> int:
        """The port of the URL, where 0 stands for any free port."""
        return self.address[1]

    def at(self, port: int) -> Url:
        return Url(self.scheme, (self.address[0], port))

    @property
    def is_encrypted(self) -> bool:
        return self.scheme == "https"

    @property
    def is_everywhere(self) -> bool:
        """Whether the host of the URL stands for all network interfaces."""
        return self.address[0] in ("0.0.0.0", "::")

    @property
    def bind(self) -> Address:
        """The address to listen on. In Go, the address for all interfaces includes both IPv4 and IPv6."""
        return ("", self.address[1]) if self.is_everywhere else self.address


def parse_url(text: str) -> Url | None:
    """Parse `http://host:port` or `https://host:port`. Return None for any other text.

    As in etcd, a user, a query and a fragment are ignored.
    """
    if (found := _URL.fullmatch(text.strip())) is None:
        return None
    scheme, host, port = found.groups()
    try:
        address = parse_host_port(f"{host.replace('%25', '%')}:{port or 1}")
        check_member(1, *address)
    except ConfigurationError:
        return None
    return Url(scheme.lower(), (address[0], int(port or 0)))


@dataclass(frozen=True, slots=True)
class Flags:
    """The flags of etcd that the operator has set. The methods raise Unusable for an invalid value.

    spellings: how the operator has written a flag, if not as `--name`.
    ignored: names for the log, by the reason why they have no effect.
    file: the configuration file that the flags are from. It is empty for the command line and the environment.
    """

    values: Mapping[str, str]
    spellings: Mapping[str, str] = field(default_factory=dict[str, str])
    ignored: dict[str, list[str]] = field(default_factory=dict[str, list[str]])
    file: str = ""

    def __contains__(self, name: str) -> bool:
        return name in self.values

    def spelling(self, name: str) -> str:
        """Return the name of a flag for messages."""
        return f"{self._written(name)} in {self.file}" if self.file else self._written(name)

    def _written(self, name: str) -> str:
        return self.spellings.get(name, f"--{name}")

    def ignore(self, names: Iterable[str], why: str) -> None:
        """Note for the log that these flags have no effect, if they are given."""
        if given := [self._written(name) for name in sorted(names) if name in self]:
            self.ignored.setdefault(why, []).extend(given)

    def invalid(self, name: str, expected: str) -> Unusable:
        """Return the error for a value that is not what the flag needs."""
        return Unusable(f"{self.spelling(name)} is {self.text(name)[:SHOWN_CHARS_MAX]!r}: give {expected}")

    def text(self, name: str, default: str = "") -> str:
        return self.values.get(name, default)

    def texts(self, name: str, default: str = "") -> list[str]:
        """Return the items in the comma-separated value of a flag."""
        return [part.strip() for part in self.text(name, default).split(",") if part.strip()]

    def choice(self, name: str, *choices: str) -> str:
        """Return the value of a flag that must be one of `choices`. The first of them is the default."""
        if (text := self.text(name, choices[0])) not in choices:
            raise self.invalid(name, " or ".join(choices))
        return text

    def is_true(self, name: str, *, default: bool = False) -> bool:
        text = self.text(name, str(default)).lower()
        if text not in _TRUE + _FALSE:
            raise self.invalid(name, "true or false")
        return text in _TRUE

    def number(self, name: str, default: int, lowest: int, highest: int) -> int:
        """Return the value of a flag as a whole number.

        It may begin with 0x, or with 0 for an octal one. YAML also permits forms such as 8e9.
        """
        text = self.text(name, str(default))
        number: int | None
        try:
            number = int(text, 8 if re.fullmatch(r"[+-]?0[0-9_]+", text) else 0)
        except ValueError:
            number = int(float(text)) if _FLOAT.fullmatch(text) and float(text).is_integer() else None
        if number is None or not lowest <= number <= highest:
            limits = f" from {lowest} to {highest}" if number is not None else " without a unit"
            raise self.invalid(name, f"a whole number{limits}")
        return number

    def duration_s(self, name: str) -> float:
        """Return the value of a flag, such as `1h30m`, in seconds."""
        text = self.text(name).removeprefix("+")
        if len(text) > SHOWN_CHARS_MAX or _PART.sub("", text):
            raise self.invalid(name, "a duration such as 1h30m")
        return sum(float(amount) * _UNITS_S[unit] for amount, unit in _PART.findall(text))

    def urls(self, name: str, default: str = "") -> list[Url]:
        """Return the URLs in a flag, without duplicates, and sorted as etcd sorts them."""
        parsed = list(map(parse_url, self.texts(name, default)))
        if None in parsed or (name in self and not parsed):
            raise self.invalid(
                name, "URLs such as http://10.0.0.1:2379 or https://[::1]:2379, without a path"
            )
        return sorted({url for url in parsed if url is not None}, key=str)
