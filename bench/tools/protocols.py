"""Compare the processor time of totora's HTTP/2 server code with that of h2 and hpack.

    python -m bench.protocols [--rounds 5]

Each call is like a put of etcd's API: 256 bytes, a deadline of its own, and a response with trailers.
There is no network. Prints one JSON line for each round, in microseconds per call.
"""

import time
from collections.abc import Callable
from typing import Final

import hpack
from h2.config import H2Configuration
from h2.connection import H2Connection
from h2.events import StreamEnded

from bench.harness.options import argument_parser
from bench.harness.output import emit
from totora.http.frames import DATA, END_HEADERS, END_STREAM, HEADERS, PREFACE, SETTINGS, frame
from totora.http.header_blocks import HeaderReader
from totora.http.http2 import Http2Connection
from totora.http.protocol import Ended

__all__ = ["main"]

GRPC: Final = (("content-type", "application/grpc"),)
REQUEST: Final = (
    (":method", "POST"),
    (":scheme", "http"),
    (":path", "/etcdserverpb.KV/Put"),
    (":authority", "localhost"),
    ("te", "trailers"),
    *GRPC,
)
TRAILERS: Final = (("grpc-status", "0"),)
HELLO: Final = PREFACE + frame(SETTINGS, 0, 0, b"")
BODY: Final = bytes(256)
CALLS: Final = 2_000
RESPONSE: Final = bytes(30)
"""All responses together fit into the first window."""


def own_server() -> Callable[[bytes], bytes]:
    connection = Http2Connection(lambda: None)
    connection.receive(HELLO, 0.0)

    def answer(request: bytes) -> bytes:
        connection.receive(request, 0.0)
        ended = connection.events()[-1]
        assert isinstance(ended, Ended), "the request is complete"
        ended.exchange.reply(200, GRPC, RESPONSE, TRAILERS)
        return connection.output()

    return answer


def h2_server() -> Callable[[bytes], bytes]:
    connection = H2Connection(H2Configuration(client_side=False))
    connection.initiate_connection()
    connection.increment_flow_control_window(CALLS * len(BODY))
    connection.receive_data(HELLO)

    def answer(request: bytes) -> bytes:
        ended = connection.receive_data(request)[-1]
        assert isinstance(ended, StreamEnded), "the request is complete"
        connection.send_headers(ended.stream_id, ((":status", "200"), *GRPC))
        connection.send_data(ended.stream_id, RESPONSE)
        connection.send_headers(ended.stream_id, TRAILERS, end_stream=True)
        return connection.data_to_send()

    return answer


def cost_us(function: Callable[[bytes], object], inputs: list[bytes]) -> float:
    began_s = time.process_time()
    for data in inputs:
        function(data)
    return (time.process_time() - began_s) / len(inputs) * 1e6


def main() -> None:
    parser = argument_parser(__doc__)
    parser.add_argument("--rounds", type=int, default=5)
    encoder = hpack.Encoder()
    blocks = [encoder.encode([*REQUEST, ("grpc-timeout", f"{4_999_999 - call}u")]) for call in range(CALLS)]
    requests = [
        frame(HEADERS, END_HEADERS, 2 * call + 1, block) + frame(DATA, END_STREAM, 2 * call + 1, BODY)
        for call, block in enumerate(blocks)
    ]
    for _ in range(parser.parse_args().rounds):
        emit(
            own_http2_us=cost_us(own_server(), requests),
            h2_us=cost_us(h2_server(), requests),
            own_headers_us=cost_us(HeaderReader().read, blocks),
            hpack_us=cost_us(hpack.Decoder().decode, blocks),
        )


if __name__ == "__main__":
    main()
