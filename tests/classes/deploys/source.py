"""The Python code of a generated program.

Most calls carry JSON text, so that a record is the argument of a command only in the programs that choose so.
"""

from __future__ import annotations

import sys
from contextlib import contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory
from textwrap import indent
from types import ModuleType

from tests.classes.deploys.programs import ITEMS_MAX, NUMBER_MAX, RECORDS

MODULE = "generated_shop"

IMPORTS = """\
import dataclasses, enum, json, msgspec
from totora import Baseline, Context, Events, Removed, Since, Table, Transactional
from totora import VersionTooNew, command, evolved, migration, query
from totora.objects import Dict, Queue, Set
"""

SHARED = """
    last: str
    migrated: list[str]

    def begin(self, text):
        number, writes = json.loads(text)
        self.last = json.dumps([number, RELEASE, list(self.migrated)])
        return writes[RELEASE]

    def contents(self):
        return {id: plain(getattr(self, NAMES[id])) for id in STATE}

    @command
    def write(self, text: str) -> str:
        action, (id, *path), value, delay_s = self.begin(text)
        name, value = NAMES[id], built(value)
        if action == "attribute":
            setattr(self, name, changed(getattr(self, name), path, value))
        elif action == "events":
            getattr(self, name).emit(value)
        elif action == "Queue":
            objects[id].put.direct(value)
        elif action == "timers":
            Context(self).after(delay_s, self.ring, path[0], value)
        elif action == "delete":
            del getattr(self, name)[path[0]]
        else:
            rows = getattr(self, name)
            rows[path[0]] = changed(rows[path[0]], path[1:], value) if path[1:] else value
        return self.last

    @query
    def last_write(self) -> str:
        return self.last

    @query
    def view(self) -> str:
        view = {"release": RELEASE, "version": self.program_version, "migrated": list(self.migrated)}
        try:
            view["values"] = self.contents()
            view["events"] = {id: getattr(self, NAMES[id]).position for id in EVENTS}
            view["indexes"] = {}
            for id in INDEXED:
                index = getattr(self, "by_" + id)
                found = [[key, index.where(getattr(row, NAMES[id])).keys()] for key, row in self.rows.items()]
                view["indexes"][id] = [len(index), found]
        except VersionTooNew:  # An index of a derived field waits for its migration.
            assert id.startswith("derived") and self.program_version < VERSION
        except Exception as error:
            view["error"] = repr(error)
        return json.dumps(view)

def built(value):
    if isinstance(value, dict):
        return CLASSES[value[""]](**{NAMES[id]: built(each) for id, each in value.items() if id})
    return CLASSES["Color"](value) if str(value).startswith("member_") else value

def plain(value):
    if (name := type(value).__name__) in FIELDS:
        return {"": name} | {id: plain(getattr(value, NAMES[id])) for id in FIELDS[name]}
    if isinstance(value, list) and value and type(value[0]).__name__ in FIELDS:
        value = dict(enumerate(value))
    if hasattr(value, "items"):
        return {key: plain(each) for key, each in value.items()}
    return value.value if isinstance(value, enum.Enum) else value

def changed(record, path, value):
    if not path:
        return value
    name = NAMES[path[0]]
    value = changed(getattr(record, name), path[1:], value)
"""

COPIES = {
    "dataclass": "dataclasses.replace(record, **{name: value})",
    "struct": "type(record)(**msgspec.structs.asdict(record) | {name: value})",
    "pydantic": "record.model_copy(update={name: value})",
}

SAVING = """
@query
def get(self, key: int) -> Row:
    return self.rows[key]

@command
def save(self, text: str, key: int, row: Row) -> str:
    self.begin(text)
    self.rows[key] = row
    return self.last"""

PRUNING = """
@command
def prune(self, text: str) -> str:
    way, old, new, value = self.begin(text)
    if way == "update":
        self.rows[old] = changed(self.rows[old], ["number"], value)
        return self.last
    if way == "pop":
        self.rows.pop(old)
    else:
        del self.rows[old]
    self.rows[new] = built(value)
    return self.last"""

LISTS = """
@command
def change_list(self, text: str) -> str:
    way, numbers, value = self.begin(text)
    items = self.{id}.get(0, [])
    if way == "append":
        self.{id}[0] = [*items, built(value)][-{length}:]
    else:
        self.{id}[0] = [
            each if number is None else built(plain(each) | dict(number=number)) for each, number in zip(items, numbers)
        ]
    return self.last"""

SAVING_LISTS = """
@query
def get_list(self) -> list[Row]:
    return self.{id}[0]

@command
def save_list(self, text: str, items: list[Row]) -> str:
    self.begin(text)
    self.{id}[0] = items
    return self.last"""

TIMER = """
@command
def ring(self, key: int, job: Job) -> None:
    self.contents()
    self.{id}[key] = job"""

CALL = """
@command{marks}
def call(self, text: str, number: int, {parameters}) -> Receipt:
    self.{id}[number] = json.dumps({{"": "Parameters", {values}}})
    return built(self.begin(text))

@query
def echo(self, {parameters}) -> str:
    return json.dumps({{"": "Parameters", {values}}})"""

NOTES = """
@command
def put_{id}(self, key: int, row: Row) -> None:
    self.{id}[key] = row

@query
def all_{id}(self) -> dict[int, Row]:
    return dict(self.{id}.items())"""

MIGRATION = """
@migration({version}, table="rows"{renamed})
def {method}(self, key: int, row: Row) -> None:
    self.rows[key] = changed(row, ["{id}"], 100 + key)

@migration({version})
def note_{id}(self) -> None:
    self.migrated.append("{id}")"""


def _type(slot):
    return " | ".join(each for each in slot.types if each != "int" or "float" not in slot.types)


def _default(slot):
    if slot.types[0] in RECORDS:
        return f"{slot.types[0]}()"
    return f"Color.{slot.default}" if slot.types[0] == "Color" else repr(slot.default)


def _marks(program, owner):
    slots = program.of(owner)
    renamed = {each.name: each.id for each in slots if each.name != each.id and each.declares_name}
    marks = {
        "added": {each.name: each.added for each in slots if each.added},
        "renamed": {} if owner == "Color" else renamed,
        "removed": {each.id: each.removed for each in program.slots if each.owner == owner and each.removed},
    }
    return ", ".join(f"{name}={value}" for name, value in marks.items() if value)


def _post_init(program):
    assign = "msgspec.structs.force_setattr" if program.style == "struct" else "object.__setattr__"
    lines = {
        None: [],
        "checks": ["if self.number < 0: raise ValueError('negative')"],
        "rejects": [f"if self.number > {NUMBER_MAX}: raise ValueError('too large')"],
        "clamps": [f"{assign}(self, 'number', min(self.number, {NUMBER_MAX}))"],
    }[program.post_init]
    lines += [
        f"{assign}(self, {each.name!r}, self.number + 10)" for each in program.slots if each.kind == "derived"
    ]
    return ["def __post_init__(self):", *(f"    {each}" for each in lines)] if lines else []


def _class(program, name):
    header, field = {
        "dataclass": ("@dataclasses.dataclass(frozen={1})\nclass {0}:", "dataclasses.field"),
        "struct": ("class {0}(msgspec.Struct, frozen={1}):", "msgspec.field"),
        "pydantic": ("class {0}(pydantic.BaseModel, frozen={1}):", "pydantic.Field"),
        "enum": ("class {0}(enum.Enum):", None),
    }["enum" if name == "Color" else program.style]
    lines = []
    for slot in program.of(name):
        if name == "Color":
            lines.append(f"{slot.name} = {slot.id!r}")
        elif slot.types[0] in ("list[int]", "Part"):
            factory = "list" if slot.default == [] else f"lambda: {_default(slot)}"
            lines.append(f"{slot.name}: {_type(slot)} = {field}(default_factory={factory})")
        else:
            lines.append(f"{slot.name}: {_type(slot)} = {_default(slot)}")
    lines += _post_init(program) if name == "Row" else []
    decorator = f"@evolved({marks})\n" if (marks := _marks(program, name)) else ""
    return f"{decorator}{header.format(name, program.is_frozen)}\n" + indent(
        "\n".join(lines) or "pass", "    "
    )


def _migration(program, id, version):
    if program.renames_migrations:
        return MIGRATION.format(id=id, version=version, method=f"set_{id}", renamed=f", renamed='fill_{id}'")
    return MIGRATION.format(id=id, version=version, method=f"fill_{id}", renamed="")


def _shop(program):
    forms = {
        "attribute": "{0}: {1} = {2}",
        "dictionary": "{0}: dict[int, {1}]",
        "table": "{0}: Table[int, {1}] = Table()",
        "timers": "{0}: Table[int, {1}]",
        "notes": "{0}: Table[int, {1}]",
        "lists": "{0}: Table[int, list[{1}]]",
        "calls": "{0}: Table[int, str]",
        "events": "{0} = Events({1})",
    }
    lines = [forms[each.kind].format(each.name, _type(each), _default(each)) for each in program.of("Shop")]
    lines += [
        f"by_{id} = rows.{kind}(lambda row: row.{program.slot(id).name})" for id, kind in program.indexes
    ]
    lines += [
        f"\n@command(since={n})\ndef new_in_{n}(self) -> None: ..." for n in range(2, program.version + 1)
    ]
    lines += [_migration(program, id, version) for id, version in program.migrations]
    lines += [
        f"\n@migration({n})\ndef narrow_{n}(self) -> None: ..."
        for n in program.narrowed_in
        if n > program.baseline
    ]
    lines += [SAVING] * program.saves
    lines += [PRUNING] * program.prunes
    for slot in program.of("Shop"):
        if slot.kind == "timers":
            lines.append(TIMER.format(id=slot.id))
        elif slot.kind == "lists":
            lines.append(LISTS.format(id=slot.id, length=ITEMS_MAX))
            lines += [SAVING_LISTS.format(id=slot.id)] * program.saves
        elif slot.kind == "notes":
            lines.append(NOTES.format(id=slot.id))
        elif slot.kind == "calls":
            slots, marks = program.of("Parameters"), _marks(program, "Parameters")
            parameters = ", ".join(f"{each.name}: {_type(each)} = {_default(each)}" for each in slots)
            values = ", ".join(f"{each.id!r}: {each.name}" for each in slots)
            lines.append(
                CALL.format(id=slot.id, marks=marks and f"({marks})", parameters=parameters, values=values)
            )
    marks = _marks(program, "Shop")
    return f"class Shop(Transactional{marks and ', '}{marks}):\n" + indent("\n".join(lines), "    ")


def _service(program):
    made, listed = ["'shop': Shop()"], ["objects['shop']"]
    for slot in program.slots:
        if slot.owner == "Service":
            call = f"{slot.id}()" if slot.kind == "Notes" else f"{slot.kind}({_type(slot)}, {slot.name!r})"
            made.append(f"{slot.id!r}: {call}")
            text = f"Since({slot.added}, objects[{slot.id!r}])" if slot.added else f"objects[{slot.id!r}]"
            listed.append(f"Removed({slot.removed}, {text})" if slot.removed else text)
    listed += [f"Baseline({program.baseline})"] * (program.baseline > 1)
    return f"objects = {{{', '.join(made)}}}\nservice = [{', '.join(listed)}]\n"


def _classes(program):
    return [name for name in ("Color", *RECORDS) if program.has_class(name)]


def _declarations(program):
    others = (
        f"class {each.id}(Transactional):\n    {each.id}: Table[int, Row]\n"
        + indent(NOTES.format(id=each.id), "    ")
        for each in program.slots
        if each.kind == "Notes"
    )
    return "\n\n".join([*(_class(program, name) for name in _classes(program)), *others, _shop(program)])


def outline(program):
    """The code without the parts that all programs share."""
    return f"{_declarations(program)}\n\n{_service(program)}"


def source(program):
    constants = {
        "RELEASE": program.number,
        "VERSION": program.version,
        "NAMES": {each.id: each.name for each in program.slots},
        "FIELDS": {name: [each.id for each in program.of(name)] for name in RECORDS},
        "STATE": [each.id for each in program.of("Shop") if each.kind != "events"],
        "EVENTS": [each.id for each in program.of("Shop") if each.kind == "events"],
        "INDEXED": [id for id, _ in program.indexes],
        "CLASSES": "{" + ", ".join(f"{name!r}: {name}" for name in _classes(program)) + "}",
    }
    # A change in place would not run `__post_init__`.
    copies = program.is_frozen or _post_init(program)
    change = f"return {COPIES[program.style]}" if copies else "setattr(record, name, value)\nreturn record"
    parts = [
        IMPORTS + "import pydantic\n" * (program.style == "pydantic"),
        _declarations(program),
        SHARED + indent(change, "    "),
        *(f"{name} = {value}" for name, value in constants.items()),
        _service(program),
    ]
    return "\n".join(parts)


class Process:
    """The objects of one node or client."""

    def __init__(self, program, module):
        self.program, self.built, self.plain = program, module.built, module.plain
        self.objects, self.service, self.shop = module.objects, module.service, module.objects["shop"]


@contextmanager
def loader():
    """Gives a function that returns a new `Process` for a program. Processes of one release share its classes."""
    modules = {}

    def load(program):
        # The simulator does not rewrite installed code to check its use of sets, which would be slow.
        file = Path(folder, "site-packages", f"release_{program.number}.py")
        module = sys.modules[MODULE] = modules.get(file) or ModuleType(MODULE)
        text = _service(program) if file in modules else source(program)
        if file not in modules:
            file.parent.mkdir(exist_ok=True)
            file.write_text(text)  # A node recognizes an unchanged program by its file.
            module.__file__ = str(file)
        exec(compile(text, file, "exec", dont_inherit=True), vars(module))  # noqa: S102
        modules[file] = module
        return Process(program, module)

    with TemporaryDirectory() as folder:
        try:
            yield load
        finally:
            sys.modules.pop(MODULE, None)
            # msgspec and `typing` keep the classes. Their methods refer to the module, and its objects to the whole cluster.
            for module in modules.values():
                vars(module).clear()
