"""`DataCopy`: a data directory that the fault `restore` or `recover` has made, for `new_cluster` to check."""

from typing import NamedTuple

from ...types import LogIndex, NodeId, Term
from ..env.disk import MemoryDisk


class DataCopy(NamedTuple):
    """The data directory of the only node of a new cluster.

    last_index, last_term: the last entry that it has from the original cluster.
    seed: the seed for the run of the new cluster.
    """

    node: NodeId
    disk: MemoryDisk
    last_index: LogIndex
    last_term: Term
    seed: int
