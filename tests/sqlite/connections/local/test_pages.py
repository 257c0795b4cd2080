"""The blocks of Django's GET requests, on real nodes."""

import pytest

from tests.cli.shell import python
from tests.machinery.levels import by_level

pytestmark = pytest.mark.ci


def run(*arguments):
    ended = python("-m", f"{__package__}.pages", *map(str, arguments))
    assert ended.code == 0, ended.err


@pytest.mark.parametrize("seed", range(by_level(quick=1, ci=2)))
def test_block_that_succeeds_with_a_file_succeeds_with_local_reads(seed, tmp_path):
    run("compare", tmp_path, seed)


def test_block_takes_the_lock_first_if_its_last_run_has_tried_to_write(tmp_path):
    run("remember", tmp_path)


def test_local_reads_under_the_lock_are_no_pause(tmp_path):
    run("renew", tmp_path)


def test_local_read_does_not_wait_for_a_lock_that_was_lost(tmp_path):
    run("renew_behind_writer", tmp_path)


def test_write_can_follow_the_random_numbers_of_django(tmp_path):
    run("draw", tmp_path)
