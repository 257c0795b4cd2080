"""Collects the flags from the command line, the environment and the file, with etcd's precedence."""

from collections.abc import Mapping, Sequence
from difflib import get_close_matches
from pathlib import Path

import click

from ..support.exits import Unusable
from .flags import Flags
from .table import KNOWN, SUPPORTED, SWITCHES


def parse_words(words: Sequence[str]) -> dict[str, str]:
    """Parse a command line as Go's package `flag` does.

    The last value of a flag counts. Raises UsageError for an unknown flag or a missing value.
    """
    given: dict[str, str] = {}
    rest = iter(words)
    for word in rest:
        if word == "--":
            if (extra := next(rest, None)) is None:
                break
            raise _no_flag(extra)
        name, equals, value = word.removeprefix("-").removeprefix("-").partition("=")
        if not word.startswith("-"):
            raise _no_flag(word)
        if name in ("h", "help"):
            return {"help": "true"}
        if name not in KNOWN:
            close = get_close_matches(name, SUPPORTED, 1)
            raise click.NoSuchOption(f"--{name}", possibilities=[f"--{each}" for each in close])
        found = value if equals else "true" if name in SWITCHES else next(rest, None)
        if found is None or (name in SWITCHES and not found):
            raise click.UsageError(f"--{name} needs a value")
        given[name] = found
    return given


def _no_flag(word: str) -> click.UsageError:
    return click.UsageError(f"{word!r} is not a flag. Write true and false as in --client-cert-auth=true.")


def collect(given: Mapping[str, str], environment: Mapping[str, str]) -> Flags:
    """Collect etcd's flags from the command line, the environment and a configuration file.

    If a file is named, it alone counts. Otherwise a flag must not be both on the command line and in a variable, or
    Unusable is raised, as it is for an invalid file. An empty value stands for the default.

    given: the flags on the command line.
    """
    variables = {name: value for name, value in environment.items() if name.startswith("ETCD_")}
    if file := given.get("config-file") or variables.get("ETCD_CONFIG_FILE"):
        flags = _read(Path(file))
        others = [f"--{name}" for name in given if name != "config-file"]
        if others := others + sorted(set(variables) - {"ETCD_CONFIG_FILE"}):
            flags.ignored[f"only {file} counts"] = others
        return flags
    values, spellings = dict(given), dict[str, str]()
    for name in sorted(KNOWN - {"version"}):  # Images of etcd set ETCD_VERSION for other purposes.
        variable = f"ETCD_{name.upper().replace('-', '_')}"
        if variable in variables:
            if name in given:
                raise Unusable(f"both {variable} and --{name} are set: remove one of them")
            values[name], spellings[name] = variables.pop(variable), variable
    unknown = {"etcd has no such variable": sorted(variables)} if variables else {}
    return Flags({name: value for name, value in values.items() if value}, spellings, unknown)


def _read(file: Path) -> Flags:
    try:
        from .config_file import read_file
    except ModuleNotFoundError as error:
        raise Unusable(
            "--config-file needs the package PyYAML: install totora with its extra `etcd`"
        ) from error
    return read_file(file)
