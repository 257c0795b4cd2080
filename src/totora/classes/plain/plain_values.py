"""`PlainValues`: finds what encoding would lose of live values, such as shared objects, cycles and subclasses."""

from collections import defaultdict
from collections.abc import Generator, Iterator
from typing import Any

from ..declaring.metadata import saved_of
from ..snapshots.findings import Findings, Path
from ..values.attributes import Attribute
from .corrections import FACTORIES, encode_corrections
from .cycles import SpanningTree, has_cycle, tree_suffix
from .scan import Scan, are_unshared


class PlainValues:
    """Scans the live values of one snapshot for what encoding would lose, as its `Inspector`."""

    are_unshared, has_cycle = staticmethod(are_unshared), staticmethod(has_cycle)

    def __init__(self, found: Findings) -> None:
        self._found, self._scan = found, Scan(found)
        self._tree: SpanningTree | None = None
        """The copy without cycles that `tree` has made last.

        It must stay alive until it is scanned, because the scan relies on the reference counts that it adds.
        """

    def reached(self, attribute: Attribute, path: Path, buckets: object) -> None:
        """Record that a `Buckets` is at this path, because another attribute may have the same one."""
        self._scan.reached(buckets, attribute.label, path)

    def tree(self, attribute: Attribute, path: Path, value: Any) -> Generator[None, None, Any]:
        """Copy the value without its cycles, in steps, and return the copy. It must be scanned next."""
        self._tree = tree = SpanningTree(attribute)
        copy = yield from tree.build(value, path)
        self._found.trees[path] = tree_suffix(attribute)
        self._scan.corrections.extend(tree.links)
        self._scan.originals = tree.originals
        return copy

    def scan(
        self, replica: object, attribute: Attribute, path: Path, value: Any, unshared: Any
    ) -> Iterator[None]:
        """Scan the value of an attribute in short steps. `Scan` describes `unshared`."""
        is_prepared = type(value) is defaultdict and attribute.name in saved_of(replica).derived
        if is_prepared and value.default_factory not in FACTORIES.values():
            self._scan.check_defaults([value], path)
            value = dict(value)  # The default factory need not be saved: `prepare()` sets it again.
        self._scan.unshared = unshared
        yield from self._scan.steps(value, attribute.layout, attribute.label, path)
        self._scan.originals, self._scan.unshared, self._tree = {}, None, None

    def corrections(self) -> Iterator[bytes]:
        return encode_corrections(self._scan.corrections)
