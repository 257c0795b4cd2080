"""What a node does only for peers and data directories of the first release, totora 0.1.0.

That release identifies the entry type by a fingerprint that differs between versions of Python and msgspec. So a new node
takes over the fingerprint of its cluster, and checks the type by decoding the entries instead.
"""

from __future__ import annotations

from typing import Any

from ...errors import ConfigurationError
from ...ports import Ports
from ...reasons import Reason, with_reason
from ...schema.entry_types import EntryTypes, NodeTypes
from ...types import Address
from ..client.client_stream import ClientIdentity, probe
from ..core.batch import Kind
from ..core.log import Recovered
from ..storage.store import batches_after
from ..storage.wal import WriteAheadLog
from ..wire.client import BackupStarted, BeginBackup
from ..wire.entries import EntryCodec
from ..wire.handshake import Hello


def types_taken_from(hello: Hello, own: NodeTypes) -> NodeTypes | None:
    """Return a new node's entry types with the fingerprint of a peer of release 0.1.0, or None if nothing changes."""
    if hello.commands is not None or not own.takes_fingerprint or hello.fingerprint == own.fingerprint:
        return None
    return NodeTypes(hello.fingerprint, own.program)


async def ask_fingerprint(ports: Ports, address: Address, types: EntryTypes, timeout_ns: int) -> bytes | None:
    """Ask a node that rejects our entry type for its fingerprint, which the answer to `BeginBackup` contains.

    Returns None if it does not answer, or if its fingerprint cannot belong to these types.
    """
    question = BeginBackup(1, timeout_ns * 7 // 8)
    answer = await probe(ports, timeout_ns, address, ClientIdentity(b""), question)
    if isinstance(answer, BackupStarted) and types.may_have(answer.fingerprint):
        return answer.fingerprint
    return None


def require_decodable(
    path: str, store: WriteAheadLog, recovered: Recovered, entries: EntryCodec[Any]
) -> None:
    """Decode every user's entry in the log, and raise ConfigurationError if one has another type."""
    for batch in batches_after(store, recovered.base_index, recovered):
        for index, payload in enumerate(
            batch.each_payload() if batch.kind == Kind.ENTRIES else (), batch.first_index
        ):
            try:
                entries.decode(payload)
            except ValueError as error:
                why = (
                    f"{path} holds entries of another type: entry {index}: "
                    f"{entries.explain_payload(payload, error)}: {entries.types.remedy}"
                )
                raise with_reason(ConfigurationError(why), Reason.OTHER_STORED_TYPE) from error
