"""Bugs in the replicated dictionary: conditions, ends, and what one hears who watches."""

from typing import Final

from tests.mutants.bug import Bug
from totora.classes.ready_made.dictionary import Dictionary

__all__ = ["BUGS"]

BUGS: Final = (
    Bug(
        "revision_not_compared",
        "A conditional put changes nothing if the item was changed since it was read.",
        "etcd's transactions",
        [(Dictionary.put.function, "if revision != (0 if item is None else item.revision):", "if False:")],
        violates=["the dictionary is linearizable"],
        workload="dict",
        tests=["test_matches_dict_model"],
    ),
    Bug(
        "end_of_a_former_value_kept",
        "A put without a time to live removes the previous one.",
        "etcd's leases",
        [(Dictionary._put, "elif former.end_ns and not end_ns:", "elif False:")],
        violates=["an item without a time to live does not expire", "all dictionaries are the same"],
        workload="dict",
        tests=["test_matches_dict_model"],
    ),
    Bug(
        "ends_forgotten_at_a_restart",
        "Items with a time to live expire at the same index on all replicas.",
        "design/reads.md#replicated-clock",
        [(Dictionary.prepare, "if item.end_ns", "if False")],
        violates=["the dictionary is linearizable", "all dictionaries are the same"],
        workload="dict",
        tests=["test_matches_dict_model"],
    ),
    Bug(
        "change_told_twice",
        "A watch returns each change once.",
        "etcd's watches",
        [(Dictionary.changes_since.function, "start - first :", "max(start - 1 - first, 0) :")],
        violates=["N steps"],
        tests=["test_changes_begin_after_the_revision"],
        workload="dict",
    ),
)
