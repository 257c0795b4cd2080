"""`Clients`: the clients of the `lin-kv` workload, which record their operations and results.

The workload is that of Jepsen's register test. Each node has two clients: one reads, the other writes or compares and sets. There
are few values, and a new key after about 128 operations. A client waits for each answer. If there is none in time, the outcome
counts as unknown.
"""

import asyncio
import random
import time
from collections import Counter
from collections.abc import Callable
from typing import Any, Final

from tests.maelstrom.cluster import ProtocolViolation
from tests.maelstrom.messages import DEFINITE, Code
from totora.trace.history.operations import Operation, Status, Value

TIMEOUT_S: Final = 1.0
TIMEOUT_LATENCIES: Final = 10
"""The time that a client waits for an answer, as a multiple of the mean latency. It waits at least TIMEOUT_S."""

VALUES: Final = 5
OPERATIONS_OF_KEY_MAX: Final = 128
RECOVERY_S: Final = 10.0
KEYS_READ_MAX: Final = 20


class Clients:
    """All clients of a cluster.

    send: sends a message from a client to a node.
    written: called with each completed operation.
    counts: the number of operations by outcome.
    latencies_ns: the latencies of successful operations.
    """

    def __init__(
        self,
        names: list[str],
        send: Callable[[str, str, dict[str, Any]], None],
        written: Callable[[Operation], None],
        rng: random.Random,
        *,
        rate_per_s: float,
        latency_s: float,
    ) -> None:
        self.counts: Counter[str] = Counter()
        self.latencies_ns: list[int] = []
        self.keys: list[int] = []
        self._names = names
        self._send = send
        self._written = written
        self._rng = rng
        self._gap_s = 1 / rate_per_s
        self._timeout_s = max(TIMEOUT_S, TIMEOUT_LATENCIES * latency_s)
        self._turn = asyncio.Lock()
        self._next_s = 0.0
        self._left_of_key = 0
        self._number = 2 * len(names)
        self._msg_id = 0
        self._waiting: dict[tuple[str, int], asyncio.Future[tuple[dict[str, Any], int]]] = {}

    def replied(self, client: str, body: dict[str, Any], now_ns: int) -> None:
        """Handle a message from a node to a client."""
        waiting = self._waiting.pop((client, body.get("in_reply_to", 0)), None)
        if waiting is not None and not waiting.done():
            waiting.set_result((body, now_ns))

    # -- during the test

    async def run(self, seconds: float) -> None:
        """Run two clients for each node until the time is over and each has its answer.

        Raises ProtocolViolation for an invalid reply.
        """
        self._next_s = time.monotonic()
        until_s = self._next_s + seconds
        size = len(self._names)
        await asyncio.gather(*(self._client(number, number >= size, until_s) for number in range(2 * size)))

    async def _client(self, number: int, writes: bool, until_s: float) -> None:
        name = self._names[number % len(self._names)]
        while True:
            async with self._turn:
                now_s = time.monotonic()
                if self._next_s > now_s:
                    await asyncio.sleep(min(self._next_s, until_s) - now_s)
                if time.monotonic() >= until_s:
                    return
                self._next_s = max(self._next_s, now_s) + 2 * self._gap_s * self._rng.random()
                body = self._body(writes)
            operation = await self._operate(number, name, body)
            if operation.status == "unknown":
                number, self._number = self._number, self._number + 1

    def _body(self, writes: bool) -> dict[str, Any]:
        rng = self._rng
        if not self._left_of_key:
            self.keys.append(len(self.keys))
            self._left_of_key = int(OPERATIONS_OF_KEY_MAX * (0.9 + 0.1 * rng.random()))
        self._left_of_key -= 1
        key = self.keys[-1]
        if not writes:
            return {"type": "read", "key": key}
        if rng.random() < 1 / 3:
            return {"type": "write", "key": key, "value": rng.randrange(VALUES)}
        return {"type": "cas", "key": key, "from": rng.randrange(VALUES), "to": rng.randrange(VALUES)}

    # -- after the test

    async def read_all(self) -> dict[str, float | None]:
        """Read the latest keys from every node, and repeat each read until the node answers.

        Returns the time in seconds that each node needed, or None for one that did not answer in time. Raises
        ProtocolViolation for an invalid reply.
        """
        began_s = time.monotonic()

        async def read(name: str) -> float | None:
            for key in self.keys[-KEYS_READ_MAX:]:
                while True:
                    number, self._number = self._number, self._number + 1
                    operation = await self._operate(number, name, {"type": "read", "key": key}, counts=False)
                    if operation.status == "ok":
                        break
                    if time.monotonic() > began_s + RECOVERY_S:
                        return None
                    await asyncio.sleep(0.05)
            return time.monotonic() - began_s

        took = await asyncio.gather(*map(read, self._names))
        return dict(zip(self._names, took, strict=True))

    # -- one operation

    async def _operate(
        self, number: int, name: str, body: dict[str, Any], *, counts: bool = True
    ) -> Operation:
        client = f"c{number + 1}"
        self._msg_id += 1
        key = client, self._msg_id
        self._waiting[key] = waiting = asyncio.get_running_loop().create_future()
        call_ns = time.monotonic_ns()
        self._send(client, name, body | {"msg_id": self._msg_id})
        try:
            reply, return_ns = await asyncio.wait_for(waiting, self._timeout_s)
        except TimeoutError:
            reply, return_ns = {"type": "error", "code": Code.TIMEOUT}, call_ns
        finally:
            self._waiting.pop(key, None)
        what, fields = _interpret(name, body, reply)
        if counts:
            self.counts[what] += 1
            if what == "succeeded":
                self.latencies_ns.append(return_ns - call_ns)
        if fields["status"] == "unknown":
            return_ns = 0
        operation = Operation(
            client=number, key=str(body["key"]), call_ns=call_ns, return_ns=return_ns, **fields
        )
        self._written(operation)
        return operation


def _interpret(name: str, body: dict[str, Any], reply: dict[str, Any]) -> tuple[str, dict[str, Any]]:
    """Interpret a reply. Returns the outcome ("succeeded", "refused", "unavailable" or "unknown") and the fields of the operation
    in the history. Raises ProtocolViolation if the reply is neither a success nor an error with a code.
    """
    op = {"read": "get", "write": "put", "cas": "cas"}[body["type"]]
    asked: Value = None if op == "get" else body["value"] if op == "put" else [body["from"], body["to"]]

    def outcome(what: str, status: Status, value: Value = asked, **more: Any) -> tuple[str, dict[str, Any]]:
        return what, {"op": op, "value": value, "status": status, **more}

    if reply["type"] == f"{body['type']}_ok":
        return outcome("succeeded", "ok", reply.get("value") if op == "get" else asked)
    code = reply.get("code")
    if reply["type"] != "error" or type(code) is bool or not isinstance(code, int):
        raise ProtocolViolation(f"{name} answered {body['type']} with {reply}")
    match op, code:
        case "get", Code.KEY_DOES_NOT_EXIST:
            return outcome("refused", "ok")
        case "cas", Code.KEY_DOES_NOT_EXIST:
            return outcome("refused", "fail", mismatch=True, actual=None)
        case "cas", Code.PRECONDITION_FAILED:
            return outcome("refused", "fail", mismatch=True)
        case _ if code in DEFINITE:
            return outcome("unavailable", "fail")
        case _:
            return outcome("unknown", "unknown")
