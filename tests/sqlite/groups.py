"""Makes records without a node."""

import msgspec

from totora.raft.core.batch import join_payloads, split_payloads
from totora.raft.core.events import Proposed
from totora.sqlite.methods.data import Conditions


def run_group(leader, seeds, cls, awake_ns=int):
    read = msgspec.msgpack.Decoder(cls.__totora_methods__.signature.command).decode
    conditions = Conditions(read, 1 << 20, 1, 0, int, awake_ns, lambda *_: None, lambda: None, bool)
    body = join_payloads([msgspec.msgpack.encode([f"{cls.__name__}.run", seed]) for seed in seeds])
    (done,) = leader.run_group([Proposed((1, 1), 1, 1, len(seeds), 0, body)], conditions)
    return list(map(bytes, split_payloads(memoryview(done.body), done.count)))
