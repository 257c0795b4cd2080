"""The checksums of a recursive type do not depend on how it is divided into classes."""

import sys
from dataclasses import dataclass
from itertools import pairwise, product
from types import ModuleType

import msgspec
import pytest

from tests.classes.holders import holder
from totora import ConfigurationError, evolved
from totora.classes.plain.plain_values import PlainValues
from totora.classes.saving.footer import check_restored
from totora.classes.snapshots.capture import Capture
from totora.machines import Objects
from totora.state.apply.checksum_entries import differing_names, pack
from totora.state.machine.checksums import differing

pytestmark = pytest.mark.slow

DIVISIONS = ["AA", "ABB", "ABA", "ABCB", "ABCC", "ABCDEE"]
"""The classes of the levels of a thread. The last one is that of an earlier level."""

DEPTH = 7

RELEASED = {
    "AA": {
        "Forum.posts": 209690873,
        "Forum.posts.replies": 1845257468,
        "Forum.posts.replies.text": 469175282,
        "Forum.posts.text": 1525795920,
    },
    "ABB": {
        "Forum.posts": 209690873,
        "Forum.posts.replies": 2665330025,
        "Forum.posts.replies.replies": 3474894739,
        "Forum.posts.replies.replies.text": 2554373473,
        "Forum.posts.replies.text": 2209769105,
        "Forum.posts.text": 1525795920,
    },
    "ABA": {
        "Forum.posts": 209690873,
        "Forum.posts.replies": 4244965872,
        "Forum.posts.replies.replies": 1895258892,
        "Forum.posts.replies.text": 2410369080,
        "Forum.posts.replies.replies.text": 2353773498,
        "Forum.posts.text": 1525795920,
    },
}
"""The checksums of release 0.3.0 for these divisions."""


@pytest.fixture
def thread(monkeypatch):
    def make(division, edited_level=None, added=""):
        monkeypatch.setitem(sys.modules, "forum", module := ModuleType("forum"))
        following = dict(pairwise(division))
        source = "from dataclasses import dataclass\n" + "".join(
            f"@dataclass\nclass {name}:\n text: str\n replies: 'list[{inner}]'\n {added * (name == 'A')}\n"
            for name, inner in following.items()
        )
        exec(source, vars(module))  # noqa: S102 - the classes refer to each other by name

        def level(name, depth):
            replies = [level(following[name], depth + 1)] if depth < DEPTH else []
            return getattr(module, name)("edited" if depth == edited_level else str(depth), replies)

        return Capture(
            {"Forum": holder("Forum", posts=(list[module.A], [level("A", 0)]))}, PlainValues
        ).verify_all()

    return make


@pytest.mark.parametrize("added", ["", "votes: int = 0"])
def test_equal_states_agree_in_all_divisions(thread, added):
    for one, other in product(DIVISIONS, repeat=2):
        assert not differing(thread(one).compared_checksums, thread(other, added=added).compared_checksums)


@pytest.mark.parametrize("level", range(3))
def test_first_levels_are_compared_between_divisions(thread, level):
    for one, other in product(DIVISIONS, repeat=2):
        assert differing(thread(one).checksums, thread(other, level).checksums)


@pytest.mark.parametrize("division", DIVISIONS)
def test_all_levels_are_compared_in_one_division(thread, division):
    for level in range(DEPTH + 1):
        assert differing(thread(division).checksums, thread(division, level).checksums)


@pytest.mark.parametrize(("released", "division"), list(product(RELEASED, DIVISIONS)))
def test_equal_states_agree_with_the_earlier_release(thread, released, division):
    theirs, mine = RELEASED[released], thread(division).checksums
    assert not differing(theirs, mine)
    assert not differing_names(mine, pack(theirs))
    assert not differing_names(theirs, pack(mine))


@pytest.mark.parametrize("division", RELEASED)
def test_all_levels_are_compared_with_the_earlier_release(thread, division):
    theirs = RELEASED[division]
    note = pack(theirs | {f"~{name}": checksum for name, checksum in theirs.items()} | {"~corrections": 0})
    for level in range(DEPTH + 1):
        mine = thread(division, level)
        assert differing(theirs, mine.checksums) == ["Forum.posts"]
        assert differing_names(mine.compared_checksums, note) == ["Forum.posts", "~Forum.posts"]


def test_removal_of_the_recursive_field_agrees_with_a_footer_of_the_earlier_release(thread):
    @evolved(removed={"replies": 2})
    @dataclass
    class Post:
        text: str

        def __post_init__(self): ...

    first_part, *_ = Objects(list(thread("AA").objects.values())).capture().parts()
    footer = msgspec.msgpack.encode(("Forum", "=" + msgspec.json.encode((1, RELEASED["AA"])).decode(), None))
    objects = {"Forum": holder("Forum", posts=(list[Post], [Post("0")]))}
    assert check_restored(objects, footer, 2, first_part) == []
    objects["Forum"].posts.append(Post("1"))
    with pytest.raises(ConfigurationError, match=r"stored values of Forum\.posts when"):
        check_restored(objects, footer, 2, first_part)
