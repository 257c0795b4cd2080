"""`Line`: a line of the code that `check_upgrade` suggests."""

import json
from collections.abc import Mapping
from typing import Any

from ..schema.conflicts import Missing


class Line:
    """A line of code that `check_upgrade` suggests: a decorator, the header of a class, or an item of `objects=`.

    function: the text before the parentheses, such as "@command".
    arguments, keywords: the declarations that the line has already. `declare` adds the missing ones.
    """

    def __init__(self, function: str, *arguments: str, **keywords: Any) -> None:
        self._function, self._arguments, self._keywords = function, arguments, keywords

    def declare(self, missing: Missing, version: int) -> None:
        value = missing.value or version
        known: Mapping[str, object] = self._keywords.get(missing.keyword, {})
        self._keywords[missing.keyword] = {**known, missing.key: value} if missing.key else value

    def __str__(self) -> str:
        # Keywords with their default are left out: an empty dictionary, or the version 0 or 1.
        keywords = (
            f"{name}={literal(value)}" for name, value in self._keywords.items() if value not in ({}, 0, 1)
        )
        end = ":" if self._function.startswith("class ") else ""
        return f"{self._function}({', '.join((*self._arguments, *keywords))}){end}"


def literal(value: object) -> str:
    return json.dumps(value, ensure_ascii=False)
