"""Reads the first message of a handshake from a socket."""

from support.waiting import HANG_S
from totora.raft.wire.frames import PREFIX_BYTES


def read_frame(stream):
    stream.settimeout(HANG_S)
    with stream.makefile("rb") as file:
        prefix = file.read(PREFIX_BYTES)
        return prefix + file.read(int.from_bytes(prefix[:4], "little"))
