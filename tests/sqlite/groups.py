"""Makes records without a node."""

from collections import deque

import msgspec

from totora.raft.core.batch import join_payloads
from totora.raft.core.events import Proposed
from totora.sqlite.methods.data import Conditions, Group
from totora.state.execution.work import Work


def run_group(leader, seeds, cls, awake_ns=int):
    read = msgspec.msgpack.Decoder(cls.__totora_methods__.signature.command).decode
    conditions = Conditions(read, 1, 0, int, awake_ns, lambda *_: None, lambda: None, bool)
    body = join_payloads([msgspec.msgpack.encode([f"{cls.__name__}.run", seed]) for seed in seeds])
    work = Work(Proposed((1, 1), 1, 1, len(seeds), 0, body))
    leader.run_group(Group(deque([work]), 1 << 20), conditions)
    return work.items
