"""The parts of commands that only replicated objects or etcd need.

The commands that operate a cluster need only the Raft library. But a log may have the effects of objects, a file may be a
snapshot of etcd, and a node may get --etcd. The data or an option selects such a part, so it is loaded by name, like a command.
"""

from collections.abc import Callable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager
from importlib import import_module
from pathlib import Path
from typing import Any, Protocol, cast

from ..types import Address, NodeId
lazy from ..offline.points import Wanted
lazy from .inspection.entries import LogDecoder
lazy from .support.callee import Callee
lazy from .support.cluster_options import ClusterOptions
lazy from .support.listeners import ListenerOptions
lazy from .support.node_options import NodeOptions


class EtcdSnapshot(Protocol):
    """A snapshot of etcd that was checked and read, for `totora restore`.

    contents: a dataclass with the fields for --json.
    """

    contents: Any

    def write(self, data: Path, id: NodeId, nodes: Mapping[NodeId, Address], token: str) -> None: ...
    def lines(self) -> list[str]: ...


class RecordExport(Protocol):
    def __call__(
        self,
        options: ClusterOptions,
        file: str,
        objects: Sequence[Any],
        labels: Sequence[str],
        source: Path | None,
        at: Wanted | None,
        *,
        sqlite: bool,
        force: bool,
    ) -> None: ...


def record_export() -> RecordExport:
    return cast("RecordExport", import_module(".classes.records.exporting", __package__).export_records)


def log_decoder(objects: Sequence[object] | None) -> LogDecoder:
    module = import_module(".classes.inspection.objects_log", __package__)
    return cast("LogDecoder", module.ObjectsLog(objects))


def callees(objects: Sequence[object], whole: object) -> dict[str, Callable[[], Callee]]:
    module = import_module(".classes.records.methods", __package__)
    return cast("dict[str, Callable[[], Callee]]", module.callees(objects, whole))


def etcd_snapshot(file: Path, *, bump: int, verify: bool) -> EtcdSnapshot:
    module = import_module(".etcd.importing", __package__)
    return cast("EtcdSnapshot", module.Imported(file, bump=bump, verify=verify))


def etcd_server(
    options: NodeOptions, port: ListenerOptions, objects: Sequence[object]
) -> AbstractAsyncContextManager[object]:
    module = import_module(".etcd.serving", __package__)
    return cast("AbstractAsyncContextManager[object]", module.etcd_server(options, port, objects))
