"""Each edit is deployed host by host and taken back, with the leader first, second or last, and no request fails."""

from functools import partial

import pytest

from tests.machinery.marks import marked
from tests.sqlite.deploys.__main__ import main
from tests.sqlite.deploys.edits import (
    ADDITIONS,
    ALL_RESULTS,
    CENTS,
    PAY,
    PRICE,
    REFUSED,
    SAME_ENCODING,
    edit,
    line,
    method,
    migration,
    release,
)
from tests.sqlite.deploys.site import deploy_and_go_back, run
from totora import ConfigurationError

each_position = pytest.mark.parametrize("position", [0, 1, 2])


def check(edits, position, first=(), **options):
    run(partial(deploy_and_go_back, first=first, edits=edits, positions=(position, position), **options))


@pytest.mark.slow
@each_position
@pytest.mark.parametrize("name", ADDITIONS)
def test_addition_needs_no_mark(name, position):
    check([ADDITIONS[name]], position)


@pytest.mark.slow
@each_position
@pytest.mark.parametrize("transport", ["tcp", "udp"])
def test_all_additions_at_once(transport, position):
    scenario = partial(deploy_and_go_back, first=(), edits=ADDITIONS.values(), positions=(position, position))
    run(scenario, transport=transport)


@pytest.mark.slow
@each_position
def test_command_is_removed(position):
    removal = edit(
        ("@command\n    def leave", "def leave"), ('await store.leave.using(key=name + "l")(id)', "None")
    )
    check([removal], position, has_old_worker=False)


@pytest.mark.slow
@each_position
@pytest.mark.parametrize(
    "name", ["new command", "optional parameter", "last item of a named tuple", "field of another type"]
)
def test_addition_beside_a_dropped_field_survives_a_slow_deploy(name, position):
    """The callers of the former release must not take the leadership back for their field."""
    first = (line("#FIELD", "note: str = ''"),)
    if name not in ADDITIONS:
        # A retry at a leader of the other release gets OutcomeUnknown if the kept result has another field instead.
        first += (("if earlier:", "if False:"),)
    dropped = edit(("    note: str = ''\n", ""))
    check(
        [ADDITIONS.get(name, edit(*CENTS)), dropped],
        position,
        first,
        pause_s=10,
    )


@pytest.mark.slow
@pytest.mark.parametrize("transport", ["tcp", "udp"])
@pytest.mark.parametrize("name", ["new command", "required result field"])
def test_new_member_may_have_or_lack_an_addition(name, transport):
    async def scenario(first, second, site):
        await site.start(first)
        assert await site.join(second)

    releases = release(), release(*ADDITIONS[name].replacements)
    for first, second in releases, releases[::-1]:
        run(partial(scenario, first, second), transport=transport)


@pytest.mark.slow
@pytest.mark.parametrize("transport", ["tcp", "udp"])
@pytest.mark.parametrize(
    "edits", [*REFUSED.values(), edit(migration(2, PRICE), method(PAY)), ADDITIONS["optional parameter"]]
)
def test_new_member_with_other_changes_is_refused(edits, transport):
    async def scenario(site):
        await site.start(release())
        assert not await site.join(release(*edits.replacements))
        assert await site.join(release())

    run(scenario, transport=transport)


@pytest.mark.slow
@each_position
@pytest.mark.parametrize("name", SAME_ENCODING)
def test_edit_with_the_same_encoding_still_works(name, position):
    check([SAME_ENCODING[name]], position, ALL_RESULTS)


@pytest.mark.parametrize("hold", [True, False])
@pytest.mark.parametrize("name", marked(REFUSED, slow_from=1))
def test_incompatible_edit_is_refused_at_the_start(name, hold):
    async def scenario(site):
        await site.start(release())
        await site.outcome(release(), lambda store: store.book("Emma"))
        with pytest.raises(ConfigurationError, match=r"Store\.(extend|leave)"):
            await site.restart(1, release(*REFUSED[name].replacements))

    run(scenario, size=1, hold=hold)


@pytest.mark.slow
def test_generated_deploys_pass(capsys):
    assert main(["--seeds", "0:4"]) == 0
    assert "0 of 4 runs failed" in capsys.readouterr().out
