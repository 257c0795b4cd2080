"""The acknowledged values, in a plain dictionary. It shares no code with totora.

A path is the ID of an attribute or object, a key unless it is a plain attribute, a position in a list, and the IDs of fields.
"""

from __future__ import annotations

RECORD, ABSENT = "<record>", "<absent>"


class Failure(Exception):
    """symptom: what stays the same while a plan shrinks: the kind, and for a refusal the end of its message."""

    def __init__(self, kind, details):
        super().__init__(f"{kind}: {details}")
        self.kind = kind
        self.symptom = kind, "".join(filter(str.isalpha, str(details)))[-30:] if "refused" in kind else ""


def cells(path, value):
    """The paths and values of everything in a value."""
    if not isinstance(value, dict):
        return {path: value}
    found = {path: RECORD} if "" in value else {}
    for key, each in value.items():
        if key != "":
            found |= cells((*path, key if "" in value else int(key)), each)
    return found


def same(one, other):
    """`False` is not 0, but 1.0 is 1, because `int` may become `float`."""
    return one == other and isinstance(one, bool) == isinstance(other, bool)


def _ids(path):
    return [each for each in path if isinstance(each, str)]


class Model:
    """values: what was acknowledged, by path. A removal drops them only when a later version uses the name again.
    removed: the IDs whose removal is in force, each with the last version that has declared it.
    seen: the defaults and initial values that nodes have answered after they were fixed.
    fixed: the IDs whose defaults are fixed, because all members had them in force. Others may follow a correction.
    awaited: the rows that timers will write.
    uncertain: the rows whose calls have an unknown outcome.
    """

    def __init__(self, programs):
        self.programs = programs
        self.values, self.seen, self.history = {}, {}, []
        self.fixed, self.awaited, self.uncertain = set(), set(), set()
        self.migrated, self.removed = [], {}
        self.fix_defaults(programs[0])

    def keys(self, id):
        return sorted({path[1] for path in self.values if path[0] == id})

    def fix_defaults(self, program):
        self.fixed |= {each.id for each in program.slots}

    def note_start(self, program):
        """A release that lacks an addition takes it back, so its default may be corrected."""
        self.fixed &= {each.id for each in program.slots}
        for id, version in list(self.removed.items()):
            if program.slot(id) and program.version > version:
                self.values = {path: value for path, value in self.values.items() if id not in path}
                self.fixed.discard(id)
                del self.removed[id]
        self.seen = {path: value for path, value in self.seen.items() if self.fixed.issuperset(_ids(path))}

    def note_in_force(self, program):
        self.removed |= {each.id: program.version for each in program.slots if each.removed}

    def write(self, program, path, value):
        """Fields that the writer lacks keep their values."""
        for each, content in cells(path, value).items():
            slot = program.slot(_ids(each)[-1])
            self.history.append((slot.id, content))
            is_default = each[-1] == slot.id and same(content, slot.default)
            if is_default and not self.fixed.issuperset(_ids(each)):
                if not same(self.values.get(each, ABSENT), content):
                    self.values.pop(each, None)
            else:
                self.values[each] = content

    def delete(self, row):
        self.values = {path: value for path, value in self.values.items() if path[:2] != row}
        self.seen = {path: value for path, value in self.seen.items() if path[:2] != row}

    def length(self, row):
        """The number of items in a row that is a list."""
        return len({path[2] for path in self.values if path[:2] == row})

    def drop_first_item(self, row):
        for known in self.values, self.seen:
            items = {path: known.pop(path) for path in list(known) if path[:2] == row}
            known.update({(*row, path[2] - 1, *path[3:]): value for path, value in items.items() if path[2]})

    def migrate(self, migrated):
        """migrated: the migrations that have run, according to the cluster."""
        if migrated[: len(self.migrated)] != self.migrated or len(set(migrated)) < len(migrated):
            raise Failure("migration not run once", f"{migrated} after {self.migrated}")
        for id in migrated[len(self.migrated) :]:
            if id.startswith("filled"):
                self.values |= {("rows", key, id): 100 + key for key in self.keys("rows")}
        self.migrated = migrated

    def fits(self, program):
        """Whether the types of a release allow all that was ever written. The log may still contain any of it."""
        return all(
            any(same(value, each) for each in program.values(slot))
            for id, value in self.history
            if (slot := program.slot(id)) and value != RECORD and slot.kind != "Set"
        )

    def _defaults(self, id):
        return [
            RECORD if each.is_record(slot) else slot.default
            for each in self.programs
            if (slot := each.slot(id))
        ]

    def possible(self, path):
        """The values that a node may have at a path."""
        for known in self.values, self.seen:
            if path in known:
                return [known[path]]
        return self._defaults(path[-1])

    def compare(self, program, contents, who):
        """contents: what a release has read, by the IDs of attributes and objects."""
        found = {path: value for id, each in contents.items() for path, value in cells((id,), each).items()}
        self.awaited -= found.keys()
        self.uncertain -= found.keys()
        for path, value in self.values.items():
            is_due = path[0] in contents and path[:2] not in self.awaited and path[:2] not in self.uncertain
            if is_due and path not in found and all(map(program.slot, _ids(path))):
                raise Failure("value lost", f"{who} lacks {path}, which was {value!r}")
        for path, value in found.items():
            if str(path[-1]).startswith("derived"):
                possible = [found[*path[:-1], "number"] + 10]
            else:
                possible = self.possible(path)
            if not any(same(value, each) for each in possible):
                kind = (
                    "value changed"
                    if path in self.values
                    else "default changed"
                    if possible
                    else "value appeared"
                )
                raise Failure(kind, f"{who} has {value!r} at {path}, instead of one of {possible}")
            if self.fixed.issuperset(_ids(path)):
                self.seen[path] = value

    def require_reachable(self, program):
        """A version that is in force ends the way back, so it must have each stored name or declare its removal."""
        known = {slot.id for each in self.programs if each.version >= program.version for slot in each.slots}
        removed = {slot.id for each in self.programs for slot in each.slots if slot.removed}
        for path, value in self.values.items():
            # Callers may put fields into a `Dict` before they are in force, and parameters are stored as text.
            if path[0].startswith(("dict_", "calls_")) and len(path) > 2:
                continue
            is_hidden = not known.issuperset(_ids(path)) and removed.isdisjoint(_ids(path))
            if is_hidden and value not in self._defaults(path[-1]):
                raise Failure(
                    "value unreachable", f"version {program.version} lacks {path}, which is {value!r}"
                )


def compare_indexes(view, who):
    rows = view["values"]["rows"]
    for id, (count, found) in view["indexes"].items():
        scan = [[int(key), [int(k) for k in rows if rows[k][id] == row[id]]] for key, row in rows.items()]
        if (count, found) != (len(rows), scan):
            raise Failure(
                "index differs from scan", f"{who} finds {found} of {count} by {id}, and has {rows}"
            )
