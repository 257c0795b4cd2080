"""Values with cycles, such as a child that refers to its parent. They have no encoding, so a snapshot
contains a spanning tree, and a `Link` for each other reference.
"""

from collections import deque
from collections.abc import Generator, Iterator, Sequence
from copy import copy
from itertools import count, islice, repeat
from types import NoneType
from typing import Any, Final
from zlib import crc32

import msgspec

from ...errors import SnapshotFailed
from ...schema.models import encode
from ...schema.wide_values import encode_each, encode_wide
from ..snapshots.findings import Path
from ..values.attributes import Attribute
from ..values.builder import Members
from ..values.hints import in_order, too_deep
from ..values.layout import Access, Branch, Layout, Variant
from .corrections import Link, replaced, variant_for

DEPTH_MAX: Final = 200
STEP_VALUES_MAX: Final = 1_024


def has_cycle(values: Sequence[Any], layout: Layout) -> Generator[None, None, bool]:
    """Find out in short steps whether these values contain a cycle.

    An attempt to encode them would show a cycle too, but only after it has made hundreds of copies.
    """
    return (yield from _has_shared(values, layout)) and (yield from _has_back_edge(values, layout))


def _has_shared(values: Sequence[Any], layout: Layout) -> Generator[None, None, bool]:
    """Whether an object is reachable twice. This runs mostly in C, and rules out a cycle in most states."""
    seen: set[int] = set()
    stack = [(iter(values), layout)]
    while stack:
        rest, layout = stack[-1]
        chunk = list(islice(rest, STEP_VALUES_MAX))
        if len(chunk) < STEP_VALUES_MAX:
            stack.pop()
        for kind, sample in dict(zip(map(type, chunk), chunk, strict=True)).items():
            if variant := _recursive_variant(sample, layout):
                group, before = [each for each in chunk if type(each) is kind], len(seen)
                seen.update(map(id, group))
                if len(seen) < before + len(group) or not variant.fits(group):
                    return True
                stack += [(each.take(group), each.layout) for each in _recursive_branches(variant)]
        yield
    return False


def _has_back_edge(values: Sequence[Any], layout: Layout) -> Generator[None, None, bool]:
    """Whether a depth-first search reaches an object from inside that object."""
    above: dict[int, None] = {0: None}
    seen: set[int] = set()
    stack: list[Iterator[tuple[Any, Layout]]] = [zip(values, repeat(layout))]
    while stack:
        for value, inner in stack[-1]:
            if id(value) in above:
                return True
            if id(value) not in seen and (variant := _recursive_variant(value, inner)):
                seen.add(id(value))
                above[id(value)] = None
                stack.append(_recursive_values(value, variant))
                if len(seen) % STEP_VALUES_MAX == 0:
                    yield
                break
        else:
            stack.pop()
            above.popitem()
    return False


def tree_suffix(attribute: Attribute) -> str:
    """Return the suffix for the checksum names of an attribute that is saved without its cycles.

    The suffix is a hash of the attribute's type, because only equal types give equal spanning trees.
    """
    shape = [
        (each.kind.__name__, [one.stored for one in each.branches]) for each in attribute.layout.within()
    ]
    return f"@{crc32(encode((attribute.schema.digest, shape))):08x}"


class SpanningTree:
    """A copy of a value in which each object is at its shortest path, and a placeholder at the others.

    originals: the object for the ID of each copy.
    """

    def __init__(self, attribute: Attribute) -> None:
        self._attribute = attribute
        self.links: Final[list[Link]] = []
        self.originals: Final[dict[int, object]] = {}
        self._copies: dict[int, tuple[Path, object]] = {}
        """The path and the copy of each object, by the `id` of the original.

        This also keeps a second reference to each copy. The scan for shared objects needs that, because it looks up
        only objects with more than one reference.
        """
        self._waiting = deque[tuple[Any, Variant, Path]]()

    def build(self, value: Any, root: Path) -> Generator[None, None, Any]:
        """Copy the value with placeholders in place of its cycles, breadth first and in short steps.

        Raises SnapshotFailed if it is nested too deeply, or cannot be copied.
        """
        visits = count(1)
        try:
            tree = self._visit(value, self._attribute.layout, root)
            while self._waiting:
                owner, variant, path = self._waiting.popleft()
                for step, key, inner, layout in _children(owner, variant):
                    if (new := self._visit(inner, layout, (*path, step))) is not inner:
                        replaced(owner, key, new)
                    if next(visits) % STEP_VALUES_MAX == 0:
                        yield
        except RecursionError as error:
            raise SnapshotFailed(too_deep(self._attribute.label, value)) from error
        except (TypeError, ValueError, OverflowError) as error:
            raise self._attribute.failed(root[0], error) from error
        return tree

    def _visit(self, value: Any, layout: Layout, path: Path) -> Any:
        """Return what the tree has for a value at this path: the value itself, a copy, or a placeholder."""
        variant = _recursive_variant(value, layout)
        if variant is None:
            return value
        if len(path) > DEPTH_MAX:
            raise RecursionError
        if isinstance(value, tuple):
            items = [
                self._visit(each, inner, (*path, at)) for at, _, each, inner in _children(value, variant)
            ]
            return tuple.__new__(type(value), items)
        if id(value) in self._copies:
            self.links.append(Link(path, self._copies[id(value)][0]))
            return self._placeholder(value, layout)
        new = self._copy(value)
        self._copies[id(value)], self.originals[id(new)] = (path, new), value
        self._waiting.append((new, variant, path))
        return new

    def _placeholder(self, value: Any, layout: Layout) -> Any:
        """Return a small value that fits the annotation: None, an empty collection, or a record of such values."""
        variant = variant_for(layout, type(value))
        if variant is None or not (variant.is_recursive or variant.is_collection):
            return value
        if NoneType in layout:
            return None
        if variant.is_collection:
            return variant.kind()
        if variant.kind is dict:
            required = {branch.name for branch in variant.branches if branch.is_required}
            value = {key: each for key, each in value.items() if key in required}
        new = self._copy(value)
        for _, key, each, inner in _children(value, variant):
            if each is not msgspec.UNSET:
                new = replaced(new, key, self._placeholder(each, inner))
        return new

    def _copy(self, value: Any) -> Any:
        kind = type(value)
        has_hook = hasattr(kind, "__post_init__") or hasattr(kind, "__attrs_post_init__")
        # In a value with cycles, only `Builder` can restore such objects, and it cannot create pydantic models.
        if self._attribute.has_models and (has_hook or kind is set):
            raise SnapshotFailed(
                f"{self._attribute.label} has a cycle, pydantic models, and sets or a __post_init__: "
                "refer to objects by keys"
            )
        if kind is set:
            return Members(value)
        new = copy(value)
        if new is value and not isinstance(value, tuple):
            raise TypeError(f"{kind.__name__} cannot be copied")
        return new


def _recursive_variant(value: Any, layout: Layout) -> Variant | None:
    """Return the `Variant` that describes the class of a value, or None if no cycle can be cut inside the value.

    Members of a frozenset have no path, so no cycle is cut there.
    """
    variant = layout.get(type(value)) or variant_for(layout, type(value))
    if variant is None or not variant.is_recursive:
        return None
    if isinstance(value, set | frozenset) and not (type(value) is set and variant.is_recursive_set):
        return None
    return variant if variant.fits([value]) else None


def _recursive_branches(variant: Variant) -> list[Branch]:
    return [each for each in variant.branches if each.layout.is_recursive and each.access is not Access.KEYS]


def _recursive_values(value: Any, variant: Variant) -> Iterator[tuple[Any, Layout]]:
    for branch in _recursive_branches(variant):
        yield from zip(branch.take([value]), repeat(branch.layout))


def _children(value: Any, variant: Variant) -> Iterator[tuple[Any, Any, Any, Layout]]:
    """Yield the values directly inside a value: the step of a path, the key for `replaced`, the value, its layout."""
    if not variant.is_collection:
        for branch in variant.branches:
            key = branch.stored if isinstance(value, tuple) else branch.name
            yield branch.stored, key, next(branch.take([value])), branch.layout
    elif isinstance(value, dict):
        # The checksums of the tree must not depend on the order of the keys.
        keys = list(value)
        ranks = (
            keys
            if set(map(type, keys)) in ({str}, {int})
            else encode_each(in_order(keys, encode_wide), encode)
        )
        for at in sorted(range(len(keys)), key=ranks.__getitem__):
            yield at, keys[at], value[keys[at]], variant.branches[-1].layout
    else:
        yield from zip(count(), count(), value, repeat(variant.branches[0].layout))
