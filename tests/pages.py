"""Adapts the examples of the documentation to this machine."""

from __future__ import annotations

import re
from pathlib import Path
from typing import Final

from support import long_timeouts
from support.ports import free_addresses

ROOT: Final = Path(__file__).parents[1]
PORT: Final = re.compile(r"\b700\d\b")


def with_free_ports(text: str) -> str:
    ports = sorted(set(PORT.findall(text)))
    free = [str(port) for _, port in free_addresses(max(1, len(ports))).values()]
    replacements = dict(zip(ports, free, strict=False))
    return PORT.sub(lambda found: replacements[found[0]], text)


def script_arguments(script: Path) -> list[str]:
    """The arguments of `python` that run an example. Real nodes get long timeouts, simulated ones do not."""
    text = script.read_text()
    is_real = re.search(r"Node\b|\.testing\(", text) and "totora.sim" not in text
    return [long_timeouts.__file__, str(script)] if is_real else [str(script)]


def block(page: str, language: str, word: str) -> str:
    """The code block that contains this word."""
    (found,) = (
        text
        for text in re.findall(rf"^```{language}\n(.*?)^```$", page, re.MULTILINE | re.DOTALL)
        if word in text
    )
    return str(found)
