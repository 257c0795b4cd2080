"""`Edit`: each way in which a release can differ from the objects, commands and types that a log has recorded.

An edit states facts. `judging` gives it an outcome, and `wording` a message. In all of them:

name: the name of an object, an attribute, a command or a field, such as "Coupons" or "Ledger.pay.tip".
attribute: the label of an attribute, such as "Shop.orders".
record: the name of a class of stored values.
removed_in: the version that has removed the name. It is in force.
"""

from msgspec import Struct

from ....schema.compatibility import Difference
from ....schema.conflicts import Conflict
from ....schema.schema import Field, Schema
from ...declaring.replicated import Replicated
from ...values.attributes import Attribute

# -- what only the release has


class NameAdded(Struct, frozen=True):
    name: str


class VersionAdded(Struct, frozen=True):
    version: int


# -- what only the log has


class AdditionMissing(Struct, frozen=True):
    """The release lacks an object, a command or a parameter that another release has added in this version."""

    name: str


class ValueFieldMissing(Struct, frozen=True):
    """The release lacks a field of jobs, or of the values of a `Dict`, that another release has added."""

    record: str
    field: str


class FieldMissing(Struct, frozen=True):
    """The release lacks a field in the type of an attribute, and does not declare its removal."""

    attribute: str
    difference: Difference


class RequiredFieldMissing(Struct, frozen=True):
    """The release lacks a stored field that it must have.

    Either the field existed when the current program version came into force, or its class forbids unknown fields.
    """

    attribute: str
    difference: Difference


class KeyFieldMissing(Struct, frozen=True):
    """The release lacks a field of dictionary keys or set members, whether or not it declares the removal."""

    attribute: str
    field: str


class AttributeMissing(Struct, frozen=True):
    """The release lacks a stored attribute, and does not declare its removal for a later version.

    successor: the new attribute that it has probably become.
    is_required: whether a rollback cannot explain this, because the attribute existed when the current version came
        into force, or the release declares its removal.
    """

    replica: Replicated
    stored: str
    successor: Attribute | None
    is_required: bool


class MadePlain(Struct, frozen=True):
    """An object with a stored attribute is no longer transactional.

    is_required: whether a rollback cannot explain this, because the attribute existed when the current version came
        into force, or the release declares its removal.
    """

    name: str
    is_required: bool


# -- changed types


class TypeChanged(Struct, frozen=True):
    """The stored values of an attribute would be unreadable, or get another meaning."""

    attribute: str
    difference: Difference


class FormChanged(Struct, frozen=True):
    """An attribute has changed between an event stream and stored rows, or a table has another class of keys."""

    attribute: str
    former: Schema
    now: Schema


class NarrowedWithoutMigration(Struct, frozen=True):
    """An attribute's type allows fewer values than its type in the log, and the release has no migration for it.

    was_widened: the release allows all values that the version began with, so it may be a rollback.
    """

    attribute: str
    difference: Difference
    was_widened: bool


class FirstDefaultLost(Struct, frozen=True):
    """The new type of a field excludes its first default, which is its value in the records stored without it."""

    attribute: str
    reason: str


class ValuesUnreadable(Struct, frozen=True):
    """The type of a `Dict` or `Set` excludes stored values, or could not tell them apart."""

    name: str
    difference: Difference


class AdditionReplaced(Struct, frozen=True):
    """In a record that is an array, a field has the position of one that another release has added."""

    record: str
    added: Field
    field: Field


class UpgradeConflict(Struct, frozen=True):
    """An incompatible change of commands, values or migrations, as `schema.upgrade` finds them."""

    conflict: Conflict


# -- removed names that are used again


class NameReused(Struct, frozen=True):
    name: str
    removed_in: int


class ReadyMadeObjectReused(Struct, frozen=True):
    name: str
    removed_in: int


class LeasesReused(Struct, frozen=True):
    """The release has a queue or a lock, but the last one was removed, and the leases with it."""


class FieldReused(Struct, frozen=True):
    attribute: str
    record: str
    field: str
    removed_in: int


class ValueFieldReused(Struct, frozen=True):
    """A new field of jobs, or of the values of a `Dict`, has the name or the position of a removed one."""

    name: str
    field: str


# -- declarations that name the wrong version


class ObjectRemovedTooEarly(Struct, frozen=True):
    name: str


class FieldRemovedTooEarly(Struct, frozen=True):
    attribute: str
    record: str
    field: str


class QueueAddedTooLate(Struct, frozen=True):
    name: str


Addition = NameAdded | VersionAdded
"""The additions that a release can make to what the log has recorded. Alone, they never get it refused."""

Problem = (
    AdditionMissing
    | ValueFieldMissing
    | FieldMissing
    | RequiredFieldMissing
    | KeyFieldMissing
    | AttributeMissing
    | MadePlain
    | TypeChanged
    | FormChanged
    | NarrowedWithoutMigration
    | FirstDefaultLost
    | ValuesUnreadable
    | AdditionReplaced
    | UpgradeConflict
    | NameReused
    | ReadyMadeObjectReused
    | LeasesReused
    | FieldReused
    | ValueFieldReused
    | ObjectRemovedTooEarly
    | FieldRemovedTooEarly
    | QueueAddedTooLate
)
"""The kinds of differences from the log for which a release may be refused."""

Edit = Addition | Problem
