"""`Log`: the catalog and the agreed types of a cluster, without the cluster. Judging a release takes milliseconds."""

from totora.classes.effects.agreement import Agreement
from totora.classes.effects.catalog_changes import CatalogChanges
from totora.classes.program.edits.judging import conflicts
from totora.classes.store.changes import CatalogAgreed, NameRemoved, TypeAgreed
from totora.facade.machine_api import codec_of
from totora.schema.catalog import Catalog


class Log:
    """first: the program with which the cluster begins. version: the one in force."""

    def __init__(self, first, version=1):
        self.version = version
        self.catalog = None
        self.agreed = {}
        self.apply(first, self.changes(first).begin_copy())
        self.apply(first, self.changes(first).end_copy(0))

    def show_to(self, program):
        """Give a program the state of a node that has applied this log."""
        program.database.catalog = self.catalog
        program.database.agreed = dict(self.agreed)

    def changes(self, leader):
        self.show_to(leader)
        return CatalogChanges(leader, self.version)

    def agreement(self, leader, *, is_everywhere):
        self.show_to(leader)
        return Agreement(leader, self.version, lambda: is_everywhere, {}, ())

    def apply(self, leader, changes):
        for change in list(changes):
            if isinstance(change, TypeAgreed):
                self.agreed[change.owner, change.attribute] = change.agreed
            elif isinstance(change, NameRemoved):
                del self.agreed[change.owner, change.attribute]
            elif isinstance(change, CatalogAgreed):
                self.catalog = Catalog.decode(change.catalog)
        self.show_to(leader)

    def lead(self, leader, *, is_everywhere):
        """Apply what a leader logs before its first command. is_everywhere: all members have its release."""
        shared = {"have_types": is_everywhere, "have_tables": is_everywhere}
        self.apply(leader, self.changes(leader).due(**shared))
        assert not list(self.changes(leader).due(**shared)), "one entry declares everything"
        agreement = self.agreement(leader, is_everywhere=is_everywhere)
        agreement.note_due_types()
        self.apply(leader, agreement.pending)

    def conflicts(self, program):
        """Those that a new member finds, which has only the log."""
        return conflicts(self.catalog, self.agreed, program.release)

    def conflicts_at_start(self, former, program):
        """Those that a member finds whose data directory the former program has used."""
        self.show_to(program)
        return program.usability.conflicts_at_start(
            directory_catalog(former), directory_catalog(program), self.version
        )


def directory_catalog(program):
    """Unlike the catalog of the log, it has the commands of ready-made objects."""
    return codec_of(None, program.signature).types.catalog
