"""Compare totora's HTTP/2, HPACK and protobuf code with the libraries h2, hpack and protobuf.

    python -m bench.etcd_wire

Needs the package protobuf. Prints microseconds of processor time for each gRPC call, the best of five rounds. The
headers are those of etcd's client for Go with a deadline, which has another value in each call.
"""

from __future__ import annotations

import json
import time
from collections.abc import Callable, Sequence
from functools import partial
from importlib import import_module
from typing import Any, Final

import h2.config
import h2.connection
import h2.events
import hpack

from bench.options import options_of
from totora.etcd.wire.kv import PutRequest
from totora.etcd.wire.protobuf import decode, encode
from totora.http.frames import DATA, END_HEADERS, END_STREAM, HEADERS, PREFACE, SETTINGS, frame
from totora.http.header_blocks import HeaderReader
from totora.http.http2 import Http2Connection
from totora.http.protocol import Ended

__all__ = ["main"]

CALLS: Final = 1_000
PUT: Final = encode(PutRequest(key=bytes(16), value=bytes(256)))
GRPC: Final = ("content-type", "application/grpc")
OK: Final = (("grpc-status", "0"),)
START: Final = PREFACE + frame(SETTINGS, 0, 0, b"")
FIELDS: Final = (
    (":method", "POST"),
    (":scheme", "http"),
    (":path", "/etcdserverpb.KV/Put"),
    (":authority", "localhost:2379"),
    GRPC,
    ("user-agent", "grpc-go"),
    ("te", "trailers"),
    ("client-api-version", "3.6"),
)

Step = Callable[[bytes], object]


def own_server() -> Step:
    connection = Http2Connection(lambda: None)
    connection.receive(START, 0.0)

    def answer(data: bytes) -> bytes:
        connection.receive(data, 0.0)
        for event in connection.events():
            if isinstance(event, Ended):
                event.exchange.reply(200, (GRPC,), bytes(30), OK)
        return connection.output()

    return answer


def h2_server() -> Step:
    connection = h2.connection.H2Connection(h2.config.H2Configuration(client_side=False))
    connection.initiate_connection()
    connection.increment_flow_control_window(1 << 30)
    connection.receive_data(START)

    def answer(data: bytes) -> bytes:
        for event in connection.receive_data(data):
            if isinstance(event, h2.events.StreamEnded):
                connection.send_headers(event.stream_id, [(":status", "200"), GRPC])
                connection.send_data(event.stream_id, bytes(30))
                connection.send_headers(event.stream_id, OK, end_stream=True)
        return connection.data_to_send()

    return answer


def library_decoder() -> Step:
    """Decode a put with the package protobuf, and read its fields."""
    file = import_module("google.protobuf.descriptor_pb2").FileDescriptorProto(
        name="put.proto", syntax="proto3"
    )
    fields = file.message_type.add(name="Put").field
    for number, name in enumerate(("key", "value"), 1):
        fields.add(name=name, number=number, type="TYPE_BYTES")
    kind: Any = import_module("google.protobuf.message_factory").GetMessages([file])["Put"]
    return lambda data: ((put := kind.FromString(data)).key, put.value)


def cost_us(begin: Callable[[], Step], inputs: Sequence[bytes]) -> float:
    rounds: list[float] = []
    for _ in range(5):
        step, start_s = begin(), time.process_time()
        for data in inputs:
            step(data)
        rounds.append(time.process_time() - start_s)
    return round(min(rounds) / len(inputs) * 1e6, 1)


def main() -> None:
    options_of(__doc__).parse_args()
    encoder = hpack.Encoder()
    blocks = [encoder.encode([*FIELDS, ("grpc-timeout", f"{4_999_999 - n}u")]) for n in range(CALLS)]
    calls = [
        frame(HEADERS, END_HEADERS, 2 * n + 1, block) + frame(DATA, END_STREAM, 2 * n + 1, PUT)
        for n, block in enumerate(blocks)
    ]
    jobs: list[tuple[str, Callable[[], Step], Callable[[], Step], list[bytes]]] = [
        ("HTTP/2", own_server, h2_server, calls),
        ("HPACK", lambda: HeaderReader().read, lambda: partial(hpack.Decoder().decode, raw=True), blocks),
        ("protobuf", lambda: partial(decode, PutRequest), library_decoder, [PUT] * CALLS),
    ]
    for job, own, library, inputs in jobs:
        print(
            json.dumps(
                {"job": job, "totora_us": cost_us(own, inputs), "library_us": cost_us(library, inputs)}
            )
        )


if __name__ == "__main__":
    main()
