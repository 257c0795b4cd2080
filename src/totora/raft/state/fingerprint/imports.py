"""Finds the imports in the source of a module, without running it."""

from __future__ import annotations

import ast
import re
from functools import lru_cache
from itertools import accumulate
from typing import Final, NamedTuple

# The fingerprints of released programs depend on what these patterns match, even in a docstring.
_IMPORT: Final = re.compile(r"^[ \t]*(?:from +(\.*)([\w.]*) +)?import +(\([^)]*|.*)", re.MULTILINE)
_IGNORED: Final = re.compile(r"#.*|\\\r?\n| as \w+")

_MAY_BE_LAZY: Final = re.compile(rb"\blazy[\s\\]+(?:import|from)\b")


class LazyImports(NamedTuple):
    """The statements of a module that begin with `lazy`, which is new in Python 3.15.

    text: the same as ordinary imports, one in each line.
    names: the variables that they bind.
    """

    text: str = ""
    names: frozenset[str] = frozenset()


@lru_cache(maxsize=64)
def imports_in(source: bytes, package: str) -> frozenset[str]:
    """The full names of what a module of this package imports, also in functions. Not all are modules."""
    found, parents = set[str](), package.split(".")
    for text in (source.decode(errors="replace"), lazy_imports_in(source).text):
        for dots, origin, names in _IMPORT.findall(_IGNORED.sub("", text)):
            base = ".".join([*parents[: len(parents) + 1 - len(dots) if dots else 0], origin]).strip(".")
            for name in ("", *re.findall(r"[\w.]+", names)):  # `import a.b` also gives access to `a`.
                parts = accumulate(name.split("."), "{}.{}".format)
                found.update(f"{base}.{each}".strip(".") for each in parts)
    return frozenset(found)


@lru_cache(maxsize=64)
def lazy_imports_in(source: bytes) -> LazyImports:
    """A pattern alone would also match a sentence, and so change the fingerprint of a released program."""
    if not _MAY_BE_LAZY.search(source):
        return LazyImports()
    try:
        tree = ast.parse(source)
    except (SyntaxError, ValueError):  # This Python cannot run the module.
        return LazyImports()
    imports = (node for node in ast.walk(tree) if isinstance(node, ast.Import | ast.ImportFrom))
    lazy = [node for node in imports if getattr(node, "is_lazy", False)]
    return LazyImports(
        text="\n".join(ast.unparse(node).removeprefix("lazy ") for node in lazy),
        names=frozenset(
            alias.asname or alias.name.partition(".")[0] for node in lazy for alias in node.names
        ),
    )
