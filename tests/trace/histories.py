"""Builds histories of operations, and checks their order."""

import itertools
import random
from typing import Any

import msgspec

from totora.trace.history.operations import Operation


def op(kind: str, value: Any, call: int, end: int | None, **more: Any) -> Operation:
    """Return an operation. Without an end its outcome is unknown."""
    fields: dict[str, Any] = {
        "client": 0,
        "key": "x",
        "status": "ok" if end is not None else "unknown",
    } | more
    return Operation(op=kind, value=value, call_ns=call, return_ns=end or 0, **fields)  # type: ignore[arg-type]


def in_real_time(order: tuple[Operation, ...]) -> bool:
    return not any(
        later.status != "unknown" and later.return_ns < earlier.call_ns
        for earlier, later in itertools.combinations(order, 2)
    )


def is_valid_order(order: tuple[Operation, ...]) -> bool:
    state: Any = None
    for o in order:
        match o.op:
            case "get":
                if o.value != state:
                    return False
            case "put":
                state = o.value
            case "delete":
                state = None
            case "append":
                state = (state or "") + o.value
            case "cas":
                if o.mismatch:
                    if state == o.value[0] or (o.actual is not msgspec.UNSET and o.actual != state):
                        return False
                elif state != o.value[0]:
                    return False
                else:
                    state = o.value[1]
    return True


def random_history(rng: random.Random) -> list[Operation]:
    history = []
    for _ in range(rng.randint(2, 6)):
        call = rng.randrange(20)
        end = None if rng.random() < 0.2 else call + rng.randint(1, 8)
        values = [None, "a", "b"]
        match rng.choice(["get", "get", "put", "append", "cas", "cas", "delete"]):
            case "get":
                history.append(op("get", rng.choice([*values, "ab", "aa"]), call, end))
            case "put":
                history.append(op("put", rng.choice("ab"), call, end))
            case "append":
                history.append(op("append", rng.choice("ab"), call, end))
            case "delete":
                history.append(op("delete", None, call, end))
            case _:
                swap = [rng.choice(values), rng.choice("ab")]
                more: dict[str, Any] = {}
                if end is not None and rng.random() < 0.5:
                    more = {"status": "fail", "mismatch": True}
                    if rng.random() < 0.5:
                        more["actual"] = rng.choice(values)
                history.append(op("cas", swap, call, end, **more))
    return history
