"""Passes JSON to a call or an import, without a cluster."""

import json
from dataclasses import dataclass
from inspect import Parameter, Signature

from totora import Table, Transactional
from totora.classes.program.records.sources import sources_of
from totora.cli.classes.records.line_format import Formats
from totora.cli.support.callee import Callee, arguments_of
from totora.schema.copies import copied
from totora.schema.models import encode


def called(model, data):
    return called_with(model, json.dumps(data))


def called_with(model, word):
    """The argument that `totora call` sends."""
    signature = Signature([Parameter("value", Parameter.POSITIONAL_OR_KEYWORD)])
    bound = arguments_of(Callee(None, signature, {"value": model}, None), [word])
    return copied(bound.arguments["value"])


class Rows:
    """The export and the import of a table of models, without a node."""

    def __init__(self, model):
        kind = type("T", (Transactional,), {"__annotations__": {"rows": Table[str, model]}})
        (self.source,) = sources_of([kind()])
        self.formats = Formats([self.source], "cluster", 1)

    def exported(self, stored):
        return json.loads(self.formats[self.source].write((encode("a"), stored, 0)))

    def imported(self, line):
        return self.formats.read(1, json.dumps(line)).record[1]

    def added(self, data):
        return self.imported({"object": "T", "attribute": "rows", "key": "a", "value": data})


@dataclass(frozen=True)
class Person:
    name: str
    initial: str = ""

    def __post_init__(self):
        object.__setattr__(self, "name", self.name.lower())
        object.__setattr__(self, "initial", self.name[0])
