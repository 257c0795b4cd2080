"""totora does not keep a class of the user alive, whose methods refer to its module and so often to a whole node."""

import gc
import weakref

import pytest

from totora import Replicated, Transactional, command
from totora.classes.declaring.state_guard import guard

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("base", [Replicated, Transactional])
@pytest.mark.parametrize("is_guarded", [False, True])
def test_class_is_collected_with_its_last_object(base, is_guarded):
    class Visits(base):
        count: int

        @command
        def add(self) -> None:
            self.count += 1

    visits = Visits()
    if is_guarded:
        guard(visits, pytest.fail)
    reference = weakref.ref(Visits)
    del Visits, visits
    gc.collect()
    assert reference() is None
