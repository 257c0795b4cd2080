"""The tables of the manual that come from the source, so that each description is written once.

A page includes one with the directive `{source-table}` and its name in `TABLES`.
"""

import ast
import inspect
import re
from dataclasses import fields
from itertools import pairwise
from pathlib import Path
from typing import get_args

import totora
from totora.raft.system.log_messages import EVENTS
from totora.state.replica.judging import rights

MIB = 1 << 20
SETTING = re.compile(r"^(?:(.+):\n\n)?(\w+(?:, \w+)*): (.*(?:\n {4}.*)*)", re.MULTILINE)
PLACEHOLDER = re.compile(r"\{(\w+)[^}]*\}")
BARE_OPTION = re.compile(r"(?<![`\w])--[a-z-]+")
SUFFIXES = {"counter": "_total", "gauge": "", "histogram": "", "info": "_info"}


def settings():
    """The fields of `Settings`, with the groups and descriptions in its docstring."""
    defaults = {field.name: field.default for field in fields(totora.Settings)}
    yield "setting", "default", "meaning"
    for group, listed, meaning in SETTING.findall(inspect.getdoc(totora.Settings)):
        if group:
            yield f"**{group}**", "", ""
        names = listed.split(", ")
        yield (
            ", ".join(f"`{name}`" for name in names),
            ", ".join(format_default(defaults[name]) for name in names),
            " ".join(meaning.split()),
        )


def format_default(value):
    return f"{value / MIB:g} MiB" if isinstance(value, int) and value >= MIB else f"`{value!r}`"


def log_events():
    yield "event", "message"
    for event, message in sorted(EVENTS.items()):
        # Outside of code, Sphinx would turn the two hyphens of an option into a dash.
        yield f"`{event}`", BARE_OPTION.sub(r"`\g<0>`", PLACEHOLDER.sub(r"`{\1}`", message))


def metrics():
    """Reads the source instead of asking a node, because a node has only the metrics of the features that it uses."""
    yield "metric", "type", "meaning"
    sources = (path.read_text("utf-8") for path in Path(totora.__file__).parent.rglob("*.py"))
    found = [metric for source in sources if '"totora_' in source for metric in metrics_in(source)]
    for name, kind, meaning in sorted(found):
        if name.startswith("totora_"):
            yield f"`{name}{SUFFIXES[kind]}`", kind, meaning


def metrics_in(source):
    """The calls of `Metric`, and of functions whose name ends with a type of metric, such as `gauge`."""
    for node in ast.walk(ast.parse(source)):
        match node:
            case ast.Call(
                ast.Name("Metric"), [ast.Constant(name), ast.Constant(kind), ast.Constant(text), *_]
            ):
                yield name, kind, text
            case ast.Call(ast.Name(function), [ast.Constant(name), ast.Constant(text), *_]):
                if (kind := function.rpartition("_")[2]) in SUFFIXES:
                    yield name, kind, text


def attribute_docstrings(module):
    """Return the string that follows each assignment in a module, by the assigned name. Python itself drops them."""
    bodies = (getattr(node, "body", ()) for node in ast.walk(ast.parse(inspect.getsource(module))))
    found = {}
    for statements in (pair for body in bodies if isinstance(body, list) for pair in pairwise(body)):
        match statements:
            case ast.Assign([ast.Name(name)]), ast.Expr(ast.Constant(str(text))):
                found[name] = text
    return found


def rights_of_a_node():
    text = attribute_docstrings(rights)["Right"].replace("\n    ", " ")
    meanings = dict(re.findall(r"^([a-z ]+): (.+)", text, re.MULTILINE))
    yield "right", "the node may"
    for right in get_args(rights.Right):
        yield right, meanings[right]


def conditions_of_a_node():
    """Each condition, with the rights that it denies itself, and those that the conditions which come with it deny."""
    meanings = attribute_docstrings(rights)
    yield "condition", "meaning", "rights that the node lacks"
    for condition in rights.Condition:
        together = condition, *rights.ALSO_HOLD.get(condition, ())
        denied = [
            right
            for right in get_args(rights.Right)
            if any(right in rights.DENIED[each] for each in together)
        ]
        yield condition.replace("_", " "), " ".join(meanings[condition.name].split()), ", ".join(denied)


TABLES = {
    "settings": settings,
    "log-events": log_events,
    "metrics": metrics,
    "rights": rights_of_a_node,
    "conditions": conditions_of_a_node,
}


def markdown_of(name):
    head, *rows = TABLES[name]()
    return "\n".join(f"| {' | '.join(cells)} |" for cells in (head, ["---"] * len(head), *rows))
