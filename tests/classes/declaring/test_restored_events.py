"""The events of an object after restores from backups, compared with a list of all events."""

import random

import pytest

from totora import Compacted, Events, NotYet, Replicated, command
from totora.classes.caller.execution import marked
from totora.machines import Objects
from totora.rules import Rule


def notes_with(history):
    class Notes(Replicated):
        notes = Events(int, history=history)

        @command
        def note(self, number: int) -> int:
            return self.notes.emit(number)

    return Notes()


def read_all(notes, after):
    log, found = type(notes).notes, []
    while True:
        try:
            first, events = log.page(notes, after)
        except NotYet:
            return found
        found += enumerate(map(log.codec.decode, events), first)
        after = found[-1][0]


@pytest.mark.slow
@pytest.mark.parametrize("history", [1, 3, 8, 100])
def test_listener_gets_all_the_rest_across_jumps(history):
    rng, notes = random.Random(history), notes_with(history)
    objects = Objects([notes])
    emitted, lost, lowest = [(notes.note.direct(0), 0)], [], 0
    for number in range(1, 50):
        if rng.random() < 0.3:
            before = emitted[-1][0]
            lowest = max(before, lowest) + 1_000
            objects.skip_numbers(lowest)
            objects.restore(iter(list(objects.snapshot())))
            lost += [before + 1, lowest - 2]
            with pytest.raises(Compacted) as raised:
                read_all(notes, before + 1)
            assert raised.value.first_index == lowest
            assert read_all(notes, lowest - 1) == []
        else:
            emitted.append((notes.note.direct(number), number))
            assert emitted[-1][0] == max(emitted[-2][0] + 1, lowest), "positions jump once"
        assert notes.notes.position == emitted[-1][0]
        dropped = len(emitted) - len(type(notes).notes.events(notes))
        assert dropped <= max(0, len(emitted) - history)
        for count, position in enumerate([0, *(position for position, _ in emitted)]):
            if count >= dropped:
                assert read_all(notes, position) == emitted[count:]
            else:
                with pytest.raises(Compacted):
                    read_all(notes, position)
        for position in lost:
            with pytest.raises(Compacted):
                read_all(notes, position)
        assert len(type(notes).notes.history(notes).jumps) <= len(emitted) - dropped + 1


def test_restore_with_earlier_rules_drops_the_events():
    notes = notes_with(10)
    objects, position = Objects([notes]), notes.note.direct(0)
    with marked(Rule.RESTORED_EVENTS - 1):
        objects.skip_numbers(position + 1_000)
    assert notes.notes.position == position + 999
    for after in (0, position):
        with pytest.raises(Compacted):
            read_all(notes, after)
