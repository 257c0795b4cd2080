"""Shows the demo without a terminal: as plain lines, or as JSON lines."""

import time
from dataclasses import dataclass, field
from typing import Any, Final, Literal, Protocol

from ...types import NodeId, NodeStatus
from ..support.text import escape, to_json

type Tone = Literal["fact", "good", "bad", "kill"]

Mark = Literal["starting", "killed", "catching up", "stopped", "reading", "verified", "damaged"]
"""A state of a node that replaces its role on the display."""

PROGRESS_STEPS: Final = 10
"""The number of progress lines that PlainView prints."""

SIGNS: Final[dict[Tone, str]] = {"fact": "·", "good": "✓", "bad": "✗", "kill": "✗"}


@dataclass(slots=True, frozen=True)
class Event:
    """An event of the demo.

    name, fields: for the JSON output. text: for people.
    """

    at_s: float
    name: str
    text: str
    tone: Tone = "fact"
    fields: dict[str, Any] = field(default_factory=dict)


@dataclass(slots=True)
class Scene:
    """Everything that a view shows.

    nodes: the last status of each node. marks: states that replace the role of a node.
    """

    title: str
    total: int
    nodes: dict[NodeId, NodeStatus | None]
    began_s: float = field(default_factory=time.monotonic)
    acknowledged: int = 0
    rate: float = 0.0
    marks: dict[NodeId, Mark] = field(default_factory=dict)
    events: list[Event] = field(default_factory=list)

    @property
    def elapsed_s(self) -> float:
        return time.monotonic() - self.began_s

    @property
    def share(self) -> float:
        return self.acknowledged / self.total

    def state(self, id: NodeId) -> str:
        """Return what the display shows for a node: a state such as "killed" if it has one, and otherwise its role."""
        status = self.nodes[id]
        if id in self.marks:
            return self.marks[id]
        return "starting" if status is None else status.role


class View(Protocol):
    """A context manager that shows the demo. Its methods raise OSError if the output cannot be written."""

    def __enter__(self) -> View: ...

    def __exit__(self, *_: object) -> None: ...

    def happened(self, event: Event) -> None: ...

    def moved(self) -> None:
        """Show the new numbers of the scene. This is called about ten times a second."""
        ...


def _print(line: str) -> None:
    print(line, flush=True)


class PlainView:
    """Prints plain lines, for pipes and files."""

    def __init__(self, scene: Scene) -> None:
        self._scene = scene
        self._shown = 0

    def __enter__(self) -> PlainView:
        _print(escape(self._scene.title))
        return self

    def __exit__(self, *_: object) -> None:
        pass

    def happened(self, event: Event) -> None:
        _print(f"{event.at_s:6.2f} s  {SIGNS[event.tone]} {escape(event.text)}")

    def moved(self) -> None:
        scene = self._scene
        step = PROGRESS_STEPS * scene.acknowledged // scene.total
        if step == self._shown:
            return
        self._shown = step
        nodes = ", ".join(f"node {id} {self._position(id)}" for id in scene.nodes)
        _print(
            f"{scene.elapsed_s:6.2f} s    {scene.share:4.0%}  {scene.acknowledged:,} acknowledged, "
            f"{scene.rate:,.0f}/s; committed: {nodes}"
        )

    def _position(self, id: NodeId) -> str:
        status = self._scene.nodes[id]
        if id in self._scene.marks or status is None:
            return self._scene.state(id)
        return f"to {status.commit_index:,}"


class JsonView:
    """Prints a JSON object for each event, and one with the progress every second."""

    def __init__(self, scene: Scene) -> None:
        self._scene = scene
        self._next_s = 0.0

    def __enter__(self) -> JsonView:
        return self

    def __exit__(self, *_: object) -> None:
        pass

    def _print_json(self, line: dict[str, Any]) -> None:
        _print(to_json(line))

    def happened(self, event: Event) -> None:
        self._print_json({"event": event.name, "at_s": round(event.at_s, 3), **event.fields})

    def moved(self) -> None:
        scene = self._scene
        if (now_s := scene.elapsed_s) < self._next_s:
            return
        self._next_s = now_s + 1.0
        self._print_json(
            {
                "event": "progress",
                "at_s": round(now_s, 3),
                "acknowledged": scene.acknowledged,
                "total": scene.total,
                "lines_per_s": round(scene.rate),
                "nodes": [self._node(id, status) for id, status in scene.nodes.items()],
            }
        )

    def _node(self, id: NodeId, status: NodeStatus | None) -> dict[str, Any]:
        node = {"id": id, "state": self._scene.state(id)}
        if status is None:
            return node
        return node | {
            "term": status.term,
            "last_index": status.last_index,
            "commit_index": status.commit_index,
        }
