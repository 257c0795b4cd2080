"""Adapts the examples of the documentation to this machine."""

from __future__ import annotations

import re
from pathlib import Path
from typing import Final

from support.ports import free_addresses

ROOT: Final = Path(__file__).parents[1]
PORT: Final = re.compile(r"\b700\d\b")


def with_free_ports(text: str) -> str:
    ports = sorted(set(PORT.findall(text)))
    free = [str(port) for _, port in free_addresses(max(1, len(ports))).values()]
    replacements = dict(zip(ports, free, strict=False))
    return PORT.sub(lambda found: replacements[found[0]], text)


def block(page: str, language: str, word: str) -> str:
    """The code block that contains this word."""
    (found,) = (
        text
        for text in re.findall(rf"^```{language}\n(.*?)^```$", page, re.MULTILINE | re.DOTALL)
        if word in text
    )
    return str(found)
