"""A program with idempotency keys and events, which old releases and this one run."""

PROGRAM = r"""
import json, logging, sys
from typing import Any
import msgspec
from totora import Compacted, Events, KeyReused, Node, Replicated, Client, Settings, command, query
from totora.objects import Dict, Queue, Set

class Point(msgspec.Struct, frozen=True):
    name: str

class Shop(Replicated):
    count: int
    changes = Events(int)

    @command
    def take(self, names: set[str], by_point: dict[Point, int], by_set: dict[frozenset[str], Any]) -> int:
        self.count += 1
        self.changes.emit(self.count)
        return self.count

    @command
    def fail(self) -> None:
        self.count += 1
        raise ValueError("\ud83d")

    @query
    def counted(self) -> int:
        return self.count

def retries(prefix):
    names = set("abcdefgh")
    calls = [
        (shop.take, names, {}, {}),
        (shop.take, set(), dict.fromkeys(map(Point, names), 1), {frozenset(names): {"a": 1.0}}),
        (values.put, "a", dict.fromkeys(names, names)),
        (members.add, frozenset(names)),
        (jobs.put, names),
    ]
    for number, (call, *arguments) in enumerate(calls):
        try:
            yield call.using(key=f"{prefix} {number}").wait(*arguments)
        except KeyReused:
            yield "reused"

def fail():
    try:
        shop.fail.using(key="fail").wait()
    except ValueError:
        return shop.counted.wait()

def first_event():
    try:
        return next(shop.changes.listen(0)).value
    except Compacted:
        return "compacted"

def as_release(source, expression):
    import os, subprocess
    words = [sys.executable, __file__, port, "client", expression]
    return json.loads(subprocess.check_output(words, env=os.environ | {"PYTHONPATH": source}))

def totora(*words):
    import subprocess
    subprocess.run([sys.executable, "-m", "totora.cli", *words], check=True, capture_output=True)

logging.disable()
port, data, expression = sys.argv[1:]
objects = shop, values, members, jobs = Shop(), Dict(dict[str, set[str]]), Set(frozenset[str]), Queue(set[str])
nodes, options = {1: ("127.0.0.1", int(port))}, dict(objects=objects, settings=Settings(request_timeout_s=100))
with Client(nodes, **options) if data == "client" else Node(1, nodes, data_dir=data, **options):
    print(json.dumps(eval(expression)))
"""
