"""The calls of a deploy, and their effects on the model.

A call that fails without an effect leaves the model as it is, so the next comparison checks that claim.
"""

from __future__ import annotations

import asyncio
import json
from contextlib import suppress
from dataclasses import dataclass

from tests.classes.deploys.hosts import SETTINGS
from tests.classes.deploys.model import Failure, cells, same
from tests.classes.deploys.programs import ITEMS_MAX, NUMBER_MAX, Slot, choose
from totora import InvalidRequest, NotAppended, NotUnique, RaftError

KEYS = range(4)
DELAYS_S = (0.5, 2, 8)
PUT_BY_CALLERS = "Dict", "Set", "Notes", "notes"
RECEIPT = Slot("receipt", "receipt", "Shop", "result", ("Receipt",))


@dataclass
class Outcome:
    """is_plain: the call adds a row with default values, and may delete one, or it changes only `number`.
    is_excused: it may fail whatever the releases are."""

    call: str
    error: Exception | None = None
    is_plain: bool = False
    is_excused: bool = False


class Traffic:
    def __init__(self, hosts, model):
        self.hosts, self.model, self.programs = hosts, model, model.programs
        self.number = 0
        self.receipts = []
        slots = [change.slot for each in self.programs[1:] for change in each.changes if change.slot]
        self.edited = {name for each in slots for name in (each.id, each.owner)}

    async def call(self, caller, step, *, is_in_force):
        """is_in_force: all members run one release, whose version is in force."""
        self.number, seed = self.number + 1, step.seed
        options = {"write": None, "write again": None}
        if caller.program.saves and self.model.keys("rows"):
            options["save"] = options["save again"] = lambda: self._save(caller, seed)
        if caller.program.sends:
            options["send"] = options["send again"] = lambda: self._send_row(caller, seed)
        if caller.program.prunes and self.model.keys("rows"):
            options["prune"] = lambda: self._prune(caller, seed)
            options["update"] = lambda: self._update(caller, seed)
        for slot in caller.program.of("Shop", "Service"):
            if slot.kind in PUT_BY_CALLERS:
                options[slot.id] = lambda slot=slot: self._put(caller, slot, seed)
            elif slot.kind == "calls":
                options[slot.id] = lambda slot=slot: self._call_with_key(caller, slot, seed)
            elif slot.kind == "lists":
                options["append"] = lambda slot=slot: self._append(caller, slot, seed)
                if self.model.keys(slot.id):
                    options["rebuild"] = lambda slot=slot: self._rebuild(caller, slot, seed)
        if self.receipts:
            options["retry"] = lambda: self._retry(caller, seed)
        chosen = options[choose(options, seed)]
        return await (chosen() if chosen else self._write(caller, step, is_in_force))

    def _text(self, by_release):
        return json.dumps([self.number, by_release])

    async def _execute(self, call):
        """Returns the release that has executed a command or None, the result, and the error."""
        result = error = None
        try:
            result = await call()
        except (NotAppended, InvalidRequest) as refusal:
            return None, None, refusal
        except Exception as other:
            error = other
            await self.hosts.catch_up()
        last = result if isinstance(result, str) else await self._last_write()
        number, release, migrated = json.loads(last or "[0, 0, []]")
        if number != self.number:
            if error is None:
                raise Failure(
                    "value lost", f"call {self.number} was acknowledged, but the last one is {number}"
                )
            return None, None, error
        self.model.migrate(migrated)
        return self.programs[release], result, error

    async def _last_write(self):
        for id in self.hosts.running():
            with suppress(RaftError, TimeoutError):
                async with asyncio.timeout(2 * SETTINGS.request_timeout_s):  # It may be killed meanwhile.
                    return await self.hosts.processes[id].shop.last_write()
        raise Failure("no node answers", f"after call {self.number}; last error: {self.hosts.last_error()}")

    def _choose_slot(self, slots, seed):
        """Half of the calls go to what the releases edit."""
        edited = [each for each in slots if not self.edited.isdisjoint((each.id, each.types[0]))]
        return choose(edited if edited and seed % 2 else slots, seed)

    def _choose_write(self, program, seed):
        """The action, the path, the value, and the delay of a timer."""
        places = [
            each
            for each in program.of("Shop", "Service")
            if each.kind not in ("calls", "lists", *PUT_BY_CALLERS)
        ]
        slot = self._choose_slot(places, seed)
        action, path = slot.kind, (slot.id,)
        way = choose(("put", "put again", "plain", "change", "change again", "delete"), seed)
        exists = slot.kind == "attribute"
        if slot.kind in ("table", "dictionary"):
            keys = self.model.keys(slot.id)
            exists = bool(keys) and way.startswith(("change", "delete"))
            path += (choose(keys if exists else KEYS, seed, "key"),)
            if exists and way == "delete":
                return "delete", path, None, 0
        elif slot.kind != "attribute":
            path += (len(self.model.keys(slot.id)),)
        while exists and way.startswith("change") and program.is_record(slot) and program.of(slot.types[0]):
            slot = self._choose_slot(
                [each for each in program.of(slot.types[0]) if each.kind != "derived"], seed
            )
            path += (slot.id,)
        if way == "plain" and path[0] == "rows" and path not in self.model.values:
            action = "plain"
        return (
            action,
            path,
            program.value(slot, seed, share=0 if way == "plain" else 3),
            choose(DELAYS_S, seed),
        )

    def _choose_clearing(self, program, seed):
        """A write of a false value, or the deletion of a row. So tables are empty although they were used."""
        places = [each for each in program.of("Shop") if each.kind in ("attribute", "table", "dictionary")]
        slot = self._choose_slot(places, seed)
        if slot.kind == "attribute":
            return "attribute", (slot.id,), program.false_value(slot), 0
        if keys := self.model.keys(slot.id):
            return "delete", (slot.id, keys[0]), None, 0
        return "table", (slot.id, 0), program.false_value(slot), 0

    async def _write(self, caller, step, is_in_force):
        """Each release gets a write that fits its types, because any of them may lead when the call arrives."""
        choose_write = self._choose_clearing if step.clears else self._choose_write
        writes = [choose_write(each, step.seed) for each in self.programs]
        writer, _, error = await self._execute(lambda: caller.shop.write(self._text(writes)))
        leader = self.hosts.leader()
        program = writer or (self.hosts.program(leader) if leader else caller.program)
        action, path, value, _ = writes[program.number]
        outcome = Outcome(
            f"release {program.number} writes {path} = {value!r} ({action})", error, action == "plain"
        )
        if isinstance(error, NotUnique):
            outcome.is_excused = self._is_duplicate(program, path, value, surely=False)
        elif writer and action == "delete":
            self.model.delete(path)
        elif writer:
            if is_in_force and self._is_duplicate(program, path, value, surely=True):
                raise Failure("duplicate accepted", outcome.call)
            self.model.write(writer, path, value)
            if is_in_force:
                self.model.fix_defaults(writer)
            if action == "timers":
                self.model.awaited.add(path)
        return outcome

    def _is_duplicate(self, program, path, value, *, surely):
        """Whether a write gives a row the value of another one, in a unique index whose field is in force."""
        written, keys = cells(path, value), self.model.keys("rows")
        for id, kind in program.indexes if path[0] == "rows" else ():
            cell = "rows", path[1], "number" if program.slot(id).kind == "derived" else id
            if kind != "unique" or written.get(cell) is None or program.slot(id).added > self.hosts.version():
                continue
            if surely and path[1] in keys and written[cell] in self.model.possible(cell):
                continue
            others = [self.model.possible(("rows", key, cell[2])) for key in keys if key != path[1]]
            if any((all if surely else any)(each == written[cell] for each in other) for other in others):
                return True
        return False

    def _may_be_duplicate(self, path, value):
        """The leader's release decides that, and it may have an index that the caller lacks."""
        programs = map(self.hosts.program, self.hosts.running())
        return any(self._is_duplicate(each, path, value, surely=False) for each in programs)

    async def _save(self, caller, seed):
        """Read a row, change one field, and send the whole row back."""
        key, number = choose(self.model.keys("rows"), seed), choose(range(NUMBER_MAX + 1), seed, "number")

        async def call():
            row = caller.built(caller.plain(await caller.shop.get(key)) | {"number": number})
            return await caller.shop.save(self._text([None] * len(self.programs)), key, row)

        writer, _, error = await self._execute(call)
        path = "rows", key, "number"
        if writer:
            self.model.write(writer, path, number)
        is_excused = isinstance(error, NotUnique) and self._may_be_duplicate(path, number)
        return Outcome(f"reads row {key}, and saves it with number={number}", error, is_excused=is_excused)

    async def _send_row(self, caller, seed):
        """Send a whole row with any values, under a new or an existing key."""
        program, key = caller.program, choose(KEYS, seed, "key")
        value = program.value(program.slot("rows"), seed) | {"number": choose(range(NUMBER_MAX + 1), seed)}
        text, path = self._text([None] * len(self.programs)), ("rows", key)
        writer, _, error = await self._execute(lambda: caller.shop.save(text, key, caller.built(value)))
        if writer:
            self.model.write(program, path, value)
        is_excused = isinstance(error, NotUnique) and self._may_be_duplicate(path, value)
        return Outcome(f"sends {path} = {value}", error, is_excused=is_excused)

    async def _prune(self, caller, seed):
        """Delete a row, with or without reading it, and create one with default values under its key or another one."""
        keys = self.model.keys("rows")
        old = choose(keys, seed)
        new = choose([old, *(each for each in KEYS if each not in keys)], seed, "key")
        way = choose(("del", "pop"), seed)
        values = [each.value(each.slot("rows"), seed, share=0) for each in self.programs]
        text = self._text([(way, old, new, value) for value in values])
        writer, _, error = await self._execute(lambda: caller.shop.prune(text))
        if writer:
            self.model.delete(("rows", old))
            self.model.write(writer, ("rows", new), values[writer.number])
        is_excused = isinstance(error, NotUnique) and any(
            self._may_be_duplicate(("rows", new), value) for value in values
        )
        return Outcome(f"replaces row {old} by a new row {new} ({way})", error, True, is_excused)

    async def _update(self, caller, seed):
        """Change a field that every release has."""
        key = choose(self.model.keys("rows"), seed)
        number = choose(range(NUMBER_MAX + 1), seed, "number")
        text = self._text([("update", key, key, number)] * len(self.programs))
        writer, _, error = await self._execute(lambda: caller.shop.prune(text))
        path = "rows", key, "number"
        if writer:
            self.model.write(writer, path, number)
        is_excused = isinstance(error, NotUnique) and self._may_be_duplicate(path, number)
        return Outcome(f"updates row {key} with number={number}", error, True, is_excused)

    async def _append(self, caller, slot, seed):
        """Add an item to a list that keeps only the latest."""
        row = slot.id, 0
        values = [each.value(slot, seed) for each in self.programs]
        text = self._text([("append", None, value) for value in values])
        writer, _, error = await self._execute(lambda: caller.shop.change_list(text))
        if writer:
            if self.model.length(row) == ITEMS_MAX:
                self.model.drop_first_item(row)
            self.model.write(writer, (*row, self.model.length(row)), values[writer.number])
        return Outcome(f"appends {values[(writer or caller.program).number]} to {row}", error)

    async def _rebuild(self, caller, slot, seed):
        """Replace items of a list by copies with a new `number`, in the command or in the caller. None leaves an item."""
        row = slot.id, 0
        numbers = [choose((None, 0, 1), seed, position) for position in range(self.model.length(row))]
        text = self._text([("rebuild", numbers, None)] * len(self.programs))
        saves = caller.program.saves and choose((False, True), seed, "saves")

        async def save():
            items = [
                each if number is None else caller.built(caller.plain(each) | {"number": number})
                for each, number in zip(await caller.shop.get_list(), numbers, strict=True)
            ]
            return await caller.shop.save_list(text, items)

        writer, _, error = await self._execute(save if saves else lambda: caller.shop.change_list(text))
        for position, number in enumerate(numbers):
            if writer and number is not None:
                self.model.write(writer, (*row, position, "number"), number)
        releases = [caller.program, *map(self.hosts.program, self.hosts.members)]
        stored = {path[-1] for path in (*self.model.values, *self.model.seen) if path[:2] == row and path[3:]}
        is_lacked = not all(each.slot(id) for each in releases for id in stored)
        call = f"{'saves' if saves else 'rebuilds'} {row} with the numbers {numbers}"
        return Outcome(call, error, is_excused=is_lacked and "could reset" in str(error))

    async def _put(self, caller, slot, seed):
        target, path = caller.objects.get(slot.id, caller.shop), (slot.id, self.number)
        value = self.number if slot.kind == "Set" else caller.program.value(slot, seed)
        outcome = Outcome(f"puts {path} = {value}")
        try:
            if slot.kind == "Set":
                await target.add(value)
            elif slot.kind == "Dict":
                await target.put(str(self.number), caller.built(value))
            else:
                await getattr(target, f"put_{slot.id}")(self.number, caller.built(value))
        except RaftError as error:
            outcome.error = error
            if isinstance(error, NotAppended | InvalidRequest):
                return outcome
            self.model.uncertain.add(path)
        self.model.write(caller.program, path, value)
        return outcome

    @staticmethod
    def _send(caller, number, text, arguments):
        named = {slot.name: value for id, value in arguments.items() if (slot := caller.program.slot(id))}
        return caller.shop.call.using(key=str(number))(text, number, **named)

    async def _call_with_key(self, caller, slot, seed):
        arguments = caller.program.value(slot, seed)
        results = [each.value(RECEIPT, seed) for each in self.programs]
        request = self.number, self._text(results), arguments
        writer, result, error = await self._execute(lambda: self._send(caller, *request))
        if writer:
            self.model.write(caller.program, (slot.id, self.number), arguments)
            self.receipts.append((request, writer, results[writer.number]))
            if error is None:
                self._compare_result(caller, result, writer, results[writer.number])
        error = await self._echo(caller, arguments) or error
        return Outcome(f"calls with the key {self.number} and {arguments}", error)

    @staticmethod
    async def _echo(caller, arguments):
        """A query gets all its arguments, or fails. Returns the error."""
        try:
            answer = await caller.shop.echo(
                **{caller.program.slot(id).name: each for id, each in arguments.items() if id}
            )
        except RaftError as error:
            return error
        if not arguments.items() <= json.loads(answer).items():
            raise Failure("argument lost", f"a query has got {answer} instead of {arguments}")
        return None

    async def _retry(self, caller, seed):
        request, writer, expected = self.receipts[choose(range(len(self.receipts)), seed)]
        outcome = Outcome(
            f"repeats the call with the key {request[0]}", is_excused=caller.program is not writer
        )
        try:
            result = await self._send(caller, *request)
        except RaftError as error:
            outcome.error = error
        else:
            self._compare_result(caller, result, writer, expected)
        return outcome

    def _compare_result(self, caller, result, writer, expected):
        for id, value in caller.plain(result).items():
            if id not in expected or same(value, expected[id]):
                continue
            details = (
                f"release {caller.program.number} gets {result}, but {writer.number} has returned {expected}"
            )
            raise Failure("result changed", details)
