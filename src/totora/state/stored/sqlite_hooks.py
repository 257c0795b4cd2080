"""`SqliteHooks`: what a `SqliteMachine` gives its node beyond the methods of `totora.stored`."""

from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, nullcontext
from typing import Final, NamedTuple

from .readers import QueryThreads


class Visibility(NamedTuple):
    """Whether other programs can read the file of a `SqliteMachine`.

    is_locked: no other process has a connection to the file, or can get one. That is so after each opening.
    is_marked: the node has asked to hide the file, in this run or an earlier one.
    """

    is_locked: bool = False
    is_marked: bool = False


class SqliteHooks(NamedTuple):
    """The functions and settings by which a node controls a `SqliteMachine`.

    No field has a default, so a hook cannot be forgotten or misspelt. Only the machine's thread calls the functions.

    scripts: a checksum for each version with a script. The members compare them.
    query_threads: the threads for queries, or None if queries take turns with the commands.
    reports_damage: whether it raises LocalFailure for all damage that a query meets. Other errors are not about its
        data then.
    watch_stop: interrupt and undo commands and migrations once the given function returns true. Called before `open`.
    watch_query: interrupt the SQL of the next query once the given function returns true.
    opening: surrounds the call of `open`, and raises ConfigurationError if a name of a subclass clashes with it or `db`.
    committing: extends the result of `transaction`, so that an override cannot lose the writes of its block.
    use_rules: the next commands and migrations have this feature level. After `open` and `restore`, the latest applies.
    try_version: run the migrations up to a version at a feature level, and undo them. Returns their error, or None.
        Its last argument tells whether the trial is abandoned.
    problem: what the check of the open file has found, or None.
    marked_damage: why the file has failed its last check before it was opened, or None.
    check_file: raises FileChanged if another program has changed the file. So does each write and each reading of all
        rows.
    new_damage_check: returns a function for any thread, which checks the whole file, and describes any damage.
    reopen: after FileChanged, set the file aside, and continue with an empty one.
    discard: replace the file with an empty one, to make room for a restore.
    is_wal_large: whether a save must hurry, because SQLite cannot reuse its WAL meanwhile. Any thread may call this
        one.
    restore_position: rises while SQLite works on a restore, also while it builds an index and so reads no part of the
        snapshot. Any thread may call this one too.
    has_computed_values: whether the last restore had to compute stored generated columns, because its snapshot is from
        release 0.18.0 or earlier. Any thread may call this one too.
    would_compute_values: whether a restore of the given parts would have to compute those columns. Any thread may call
        this one too.
    watch_computing: call the given function before a file with such computed values replaces the present one. Any thread
        may call this one too.
    hide_file: keep other programs from reading the file. If some are connected, that needs a copy of the file, and so
        happens only if the argument allows the machine to reopen it.
    show_file: let other programs read the file.
    visibility: the effect of those two. Any thread may call it.
    held_wal_bytes: the size of the WAL if it exceeds its limit because of a reader, or else 0. Any thread may call it.
    """

    scripts: dict[int, str]
    query_threads: QueryThreads | None
    reports_damage: bool
    watch_stop: Callable[[Callable[[], bool]], None]
    watch_query: Callable[[Callable[[], bool]], None]
    opening: Callable[[], AbstractContextManager[None]]
    committing: Callable[[AbstractContextManager[object]], AbstractContextManager[object]]
    use_rules: Callable[[int], None]
    try_version: Callable[[int, int, Callable[[], bool]], str | None]
    problem: Callable[[], str | None]
    marked_damage: Callable[[], str | None]
    check_file: Callable[[], None]
    new_damage_check: Callable[[], Callable[[], str | None]]
    reopen: Callable[[], None]
    discard: Callable[[], None]
    is_wal_large: Callable[[], bool]
    restore_position: Callable[[], int]
    has_computed_values: Callable[[], bool]
    would_compute_values: Callable[[Iterator[bytes]], bool]
    watch_computing: Callable[[Callable[[], None]], None]
    hide_file: Callable[[bool], None]
    show_file: Callable[[], None]
    visibility: Callable[[], Visibility]
    held_wal_bytes: Callable[[], int]


NO_HOOKS: Final = SqliteHooks(
    scripts={},
    query_threads=None,
    reports_damage=False,
    watch_stop=lambda _: None,
    watch_query=lambda _: None,
    opening=nullcontext,
    committing=lambda manager: manager,
    use_rules=lambda _: None,
    try_version=lambda _version, _rules, _is_abandoned: None,
    problem=lambda: None,
    marked_damage=lambda: None,
    check_file=lambda: None,
    new_damage_check=lambda: lambda: None,
    reopen=lambda: None,
    discard=lambda: None,
    is_wal_large=lambda: False,
    restore_position=lambda: 0,
    has_computed_values=lambda: False,
    would_compute_values=lambda _: False,
    watch_computing=lambda _: None,
    hide_file=lambda _: None,
    show_file=lambda: None,
    visibility=Visibility,
    held_wal_bytes=lambda: 0,
)
"""The hooks of a stored machine that is no `SqliteMachine`, which do nothing."""


def hooks_of(machine: object) -> SqliteHooks:
    """Return the hooks of a `SqliteMachine` or of its wrapper, or else `NO_HOOKS`.

    Raises ConfigurationError if the machine's migration scripts or its limits for query threads are invalid.
    """
    get_hooks: Callable[[], SqliteHooks] | None = getattr(machine, "__totora_hooks__", None)
    return NO_HOOKS if get_hooks is None else get_hooks()
