"""A program that wakes waiting queries, and the steps that an old release has run with it."""

STEPS = {"log": [], "snapshot": ["snapshot"]}
"""The stored directories, and what their nodes do after their commands."""


PROGRAM = """
import sys
from totora import Node, wake

class Names:
    def __init__(self):
        self.names = []

    def apply(self, name: str) -> None:
        wake(self, name)
        self.names.append(name)

    def query(self, _: None) -> list[str]:
        return list(self.names)

    def snapshot(self):
        return iter([name.encode() for name in self.names])

    def restore(self, parts):
        self.names = [part.decode() for part in parts]

nodes, data, *steps = sys.argv[1:]
with Node(1, nodes, machine=Names(), data_dir=data) as node:
    for step in steps:
        node.wait(node.snapshot) if step == "snapshot" else node.wait(node.apply, step, timeout_s=60)
    print(*node.wait(node.query, None, timeout_s=60))
"""
