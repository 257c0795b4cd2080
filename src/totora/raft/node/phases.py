"""The phases in the life of a `Runtime`. A field that is valid in only one phase belongs to the class of that phase.

    Opening -> Verifying -> Serving -> HandingOver -> Closing <-> Salvaging

A failure or a stop can lead from each phase directly to `Closing`.
"""

from dataclasses import dataclass

from .requests.salvage import Salvage


@dataclass(slots=True)
class Opening:
    """The node loads its state, and does not listen yet. If a part fails meanwhile, `start` raises that `failure`."""

    failure: BaseException | None = None


class Verifying:
    """The node takes part in consensus, but its state may still refuse the start."""


class Serving:
    """The phase of normal operation, after the start has succeeded."""


class HandingOver:
    """An orderly stop has begun. The node keeps working while it transfers the leadership and applies the last entries."""


@dataclass(slots=True)
class Salvaging:
    """The node has failed, but keeps its files open because its directory may have been deleted.

    It still reports its status, because a restart by a liveness probe would destroy the last copy of the data.

    salvage: serves backups once the deletion is confirmed.
    """

    cause: BaseException
    salvage: Salvage | None = None


@dataclass(slots=True)
class Closing:
    """The node handles no more events, and closes its connections and files. An orderly stop has no `cause`."""

    cause: BaseException | None


type Phase = Opening | Verifying | Serving | HandingOver | Salvaging | Closing
