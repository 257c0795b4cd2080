"""Reconciles the *catalog* (the list of objects, commands and types) of a data directory with that of the log.

The log's catalog decides, but it lacks the commands of ready-made objects.

The directory records each program that was started on it, also one that joined the cluster and could not use its data.

While the log is empty, `IDENTITY` restricts no program. If the leader executes the commands, the same holds after a new host
has refused its first snapshot, which `IDENTITY` records. The next program is then checked against that snapshot. The checks
of commands and migrations are in `schema.upgrade`, because they also apply to logs without a catalog.
"""

from collections.abc import Iterator

from msgspec.structs import replace

from ...schema.additions import addable_objects, shared_parts
from ...schema.catalog import Catalog, Command
from ...schema.conflicts import Conflict
from ...schema.upgrade import Upgrade
from ...version_numbers import program_of
from .edits.release_diff import upgrade_conflicts


def directory_conflicts(stored: Catalog, now: Catalog, logged: Catalog, version: int) -> Iterator[Conflict]:
    """Find the conflicts of this program with what only the data directory records.

    That is the ready-made objects, and the commands of a version that the log has not recorded yet.

    stored, now, logged: the objects, commands and types of the directory, of this program and of the log.
    version: the version in force.
    """
    stored = _with_marks_of(now, corrected(stored, logged), logged)
    stored, now = shared_parts(stored, now, program_of(version) or 1)
    if logged.version >= program_of(version):
        stored = replace(stored, commands=_ready_made_commands(stored))
        now = replace(now, commands=_ready_made_commands(now))
    return Upgrade(stored, now, version, is_logged=True).conflicts()


def corrected(stored: Catalog, logged: Catalog) -> Catalog:
    """Return a data directory's schemas without what local programs declared, but the cluster never adopted."""
    result = _without_unused_objects(stored, logged)
    result = _without_stale_removals(result, logged)
    result = _with_logged_values(result, logged)
    if _contradicts(stored, logged):
        classes = {name: types for name, types in logged.objects.items() if types.is_transactional}
        commands = _ready_made_commands(result) | logged.commands
        result = replace(result, commands=commands, objects=result.objects | classes)
        result = replace(result, history=None)
    return _with_logged_history(result, logged)


def _with_logged_history(stored: Catalog, logged: Catalog) -> Catalog:
    """Replace the directory's history of migrations by that of the log.

    The migrations of a version that the log has not recorded yet are kept, because only the directory knows them.
    """
    if logged.history is None:
        # The log has no record of which migrations have run.
        # Drop the data directory's record too, because that may be only an assumption.
        return replace(stored, history=None)
    if stored.history is None and stored.version > logged.version:
        return stored
    return replace(stored, history=logged.history.continued(stored.migrations, logged.version))


def _without_unused_objects(stored: Catalog, logged: Catalog) -> Catalog:
    """Drop the objects that were added without a new version and that the log lacks, because they hold no data."""
    unmarked = {
        _owner_of(name)
        for name, command in stored.commands.items()
        if program_of(command.since) <= logged.version and not command.removed
    }
    unused = (addable_objects(stored) & unmarked) - logged.objects.keys()
    commands = {name: each for name, each in stored.commands.items() if _owner_of(name) not in unused}
    objects = {name: each for name, each in stored.objects.items() if name not in unused}
    return replace(stored, commands=commands, objects=objects)


def _without_stale_removals(stored: Catalog, logged: Catalog) -> Catalog:
    """Cancel the recorded removal of each ready-made object that the log still has in that version.

    A new host may have recorded such a removal from its program.
    """
    commands = dict(stored.commands)
    for name, command in _ready_made_commands(stored).items():
        if _owner_of(name) in logged.objects and 0 < command.removed <= logged.version:
            commands[name] = replace(command, removed=0)
    return replace(stored, commands=commands)


def _with_logged_values(stored: Catalog, logged: Catalog) -> Catalog:
    """Correct the data directory's list of value types for each object, such as a queue, by the list in the log.

    Types that were in use before the log began to record types are kept. Stored values can have no other types.
    """
    objects = dict(stored.objects)
    for name in objects.keys() & logged.objects.keys():
        values = logged.objects[name].values
        earlier = (each for each in objects[name].unlogged if each not in values)
        objects[name] = replace(objects[name], values=(*earlier, *values))
    return replace(stored, objects=objects)


def _contradicts(stored: Catalog, logged: Catalog) -> bool:
    """Whether the directory's last program conflicts with the log, so that its record of the user's classes is void."""
    commands = {name: each for name, each in stored.commands.items() if not each.is_builtin}
    return next(upgrade_conflicts(logged, replace(stored, commands=commands)), None) is not None


def _with_marks_of(now: Catalog, stored: Catalog, logged: Catalog) -> Catalog:
    """Update the data directory's record of the version that has added each command, from this program's `Since`.

    Members may declare different versions for a queue, because its `Since` is optional. Any version up to the one in
    which the log first has the object is accepted, because a node can then execute the whole log.
    """
    commands = dict(stored.commands)
    for name in commands.keys() & now.commands.keys():
        since = now.commands[name].since
        first_version = logged.first_versions.get(_owner_of(name))
        if first_version is not None and program_of(since) <= first_version:
            commands[name] = replace(commands[name], since=since)
    return replace(stored, commands=commands)


def _ready_made_commands(catalog: Catalog) -> dict[str, Command]:
    return {name: each for name, each in catalog.commands.items() if each.is_builtin}


def _owner_of(command: str) -> str:
    return command.rpartition(".")[0]
