"""The stored attributes that a class no longer has: what each has probably become, and the message that says so."""

from collections.abc import Iterable, Mapping

from ...schema.compatibility import SchemaComparison, Use
from ...schema.conflicts import Conflict, Missing
from ...schema.renames import probable_renames
from ...schema.schema import Schema
from ..declaring.metadata import object_name
from ..declaring.replicated import Replicated
from ..values.attributes import Attribute


def probable_successors(gone: Mapping[str, Schema], new: Iterable[Attribute]) -> dict[str, Attribute]:
    """Guess to which new attribute of a class each missing one was renamed.

    gone: the types of the missing attributes, by stored name.
    """

    def has_same_type(stored: str, attribute: Attribute) -> bool:
        return attribute.schema == gone[stored]

    def needs_only_declarations(stored: str, attribute: Attribute) -> bool:
        differences = SchemaComparison(gone[stored], attribute.schema, Use.STATE).conflicts
        return all(each.missing for each in differences)

    return probable_renames(list(gone), new, has_same_type, needs_only_declarations)


def gone_attribute(
    replica: Replicated, stored: str, successor: Attribute | None, next_version: int
) -> Conflict:
    """Build the conflict for a stored attribute that its class lacks, with the declarations that would resolve it.

    successor: the attribute to which it was probably renamed, or None.
    """
    choices = f"removed={ {stored: next_version} }"
    missing = Missing("class", object_name(replica), "removed", stored)
    if successor is not None:
        choices = f"renamed={ {successor.public: stored} } or {choices}"
        missing = Missing("class", object_name(replica), "renamed", successor.public, stored)
    kind = type(replica).__name__
    text = f"the snapshot contains {kind}.{stored}, and the class has no such attribute: write {choices} in its header"
    return Conflict(text, (missing,))
