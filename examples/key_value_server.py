"""A key-value server with HTTP, whose data is in SQLite on three nodes. Kill any of them, and the others continue.

    python -m examples.key_value_server

    curl -X PUT -d ripe http://127.0.0.1:8001/pear
    curl http://127.0.0.1:8002/pear
    curl -X DELETE http://127.0.0.1:8003/pear

`GET /` shows the status of a node, and `--id 2` starts only that node. There is no login, so it listens on loopback.
"""

import argparse
import signal
import subprocess
import sys
from contextlib import ExitStack, suppress
from http import HTTPStatus
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from threading import Thread
from typing import ClassVar

import msgspec

from totora import Node, RaftError, SqliteMachine

VALUE_BYTES_MAX = 512 << 10


class Put(msgspec.Struct, frozen=True, tag=True):
    key: str
    value: bytes


class Delete(msgspec.Struct, frozen=True, tag=True):
    key: str


class Pairs(SqliteMachine):
    tables = "CREATE TABLE pairs (key TEXT PRIMARY KEY, value BLOB NOT NULL)"

    def apply(self, command: Put | Delete) -> bool:
        """Returns whether a row has changed."""
        if isinstance(command, Put):
            # With the names of the columns, this still works after a migration has added one.
            put = "REPLACE INTO pairs (key, value) VALUES (?, ?)"
            cursor = self.db.execute(put, (command.key, command.value))
        else:
            cursor = self.db.execute("DELETE FROM pairs WHERE key = ?", (command.key,))
        return cursor.rowcount > 0

    def query(self, key: str) -> bytes | None:
        row = self.db.execute("SELECT value FROM pairs WHERE key = ?", (key,)).fetchone()
        return None if row is None else bytes(row[0])


class Handler(BaseHTTPRequestHandler):
    node: ClassVar[Node[Put | Delete, bool, str, bytes | None]]

    def handle_request(self) -> None:
        try:
            status, body = self.respond(key=self.path[1:])
        except RaftError as error:  # For example, two nodes are down. The request can be repeated.
            status, body = HTTPStatus.SERVICE_UNAVAILABLE, f"{error}\n".encode()
        self.send_response(status)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    do_GET = do_PUT = do_DELETE = handle_request  # noqa: N815 (`http.server` looks for these names)

    def respond(self, key: str) -> tuple[HTTPStatus, bytes]:
        node = self.node
        if self.command == "GET" and not key:
            return HTTPStatus.OK, msgspec.json.encode(node.wait(node.status))
        if self.command == "GET":
            value = node.wait(node.query, key)
            return (HTTPStatus.NOT_FOUND, b"") if value is None else (HTTPStatus.OK, value)
        if self.command == "DELETE":
            return HTTPStatus.OK if node.wait(node.apply, Delete(key)) else HTTPStatus.NOT_FOUND, b""
        length = self.headers.get("Content-Length", "")
        if not key or not length.isdecimal() or int(length) > VALUE_BYTES_MAX:
            return HTTPStatus.BAD_REQUEST, b"a PUT needs a key, and a Content-Length of at most 512 KiB\n"
        value = self.rfile.read(int(length))
        if len(value) < int(length):
            return HTTPStatus.BAD_REQUEST, b"the value is incomplete\n"
        node.wait(node.apply, Put(key, value))
        return HTTPStatus.OK, b""


def serve(id: int, nodes: str, port: int, data: str) -> None:
    with (
        Node(id, nodes, machine=Pairs(), data_dir=f"{data}/{id}") as Handler.node,
        ThreadingHTTPServer(("127.0.0.1", port), Handler) as server,
    ):
        print(f"node {id} serves http://127.0.0.1:{port}", flush=True)
        Thread(target=server.serve_forever, daemon=True).start()
        try:
            failure = Handler.node.wait(Handler.node.stopped)
        finally:
            server.shutdown()
    # The process ends with its node, so that a service manager can start both again.
    sys.exit(f"node {id} has failed: {failure}")


def start_all() -> None:
    processes: list[subprocess.Popen[bytes]] = []
    with ExitStack() as running:
        for id in (1, 2, 3):
            process = running.enter_context(
                subprocess.Popen([sys.executable, *sys.orig_argv[1:], f"--id={id}"])
            )
            running.callback(process.wait)  # After Ctrl-C, the exit of a Popen waits only briefly.
            running.callback(process.terminate)
            processes.append(process)
            print(f"node {id} is process {process.pid}", flush=True)
        for process in processes:
            process.wait()
    sys.exit("all nodes have ended")


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--id", type=int, choices=(1, 2, 3))
    parser.add_argument("--nodes", default="1=127.0.0.1:7001,2=127.0.0.1:7002,3=127.0.0.1:7003")
    parser.add_argument("--ports", type=int, nargs=3, default=(8001, 8002, 8003), help="for HTTP")
    parser.add_argument("--data", default="data/key-value")
    options = parser.parse_args()
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    with suppress(KeyboardInterrupt):
        if options.id is None:
            start_all()
        else:
            serve(options.id, options.nodes, options.ports[options.id - 1], options.data)
