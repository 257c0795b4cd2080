"""The blocks of Django's GET requests, on real nodes."""

import pytest

from tests.cli.shell import python

pytestmark = pytest.mark.slow


def run(*arguments):
    ended = python("-m", f"{__package__}.pages", *map(str, arguments))
    assert ended.code == 0, ended.err


@pytest.mark.parametrize("seed", range(2))
def test_block_that_succeeds_with_a_file_succeeds_with_local_reads(seed, tmp_path):
    run("compare", tmp_path, seed)


@pytest.mark.parametrize("seed", range(2))
def test_request_that_succeeds_beside_a_block_with_a_file_succeeds_with_local_reads(seed, tmp_path):
    run("compare_others", tmp_path, seed)


def test_block_takes_the_lock_first_only_after_it_has_lost_a_race(tmp_path):
    run("remember", tmp_path)


def test_local_read_does_not_wait_for_a_lock_that_was_lost(tmp_path):
    run("lose_lock", tmp_path)


def test_write_can_follow_the_random_numbers_of_django(tmp_path):
    run("draw", tmp_path)
