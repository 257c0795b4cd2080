"""Tests the export file that each release since 0.4.0 has written of its directory with tables."""

import pytest

from tests.released.exports import Export
from tests.released.release import since

pytestmark = [pytest.mark.slow, pytest.mark.parametrize("release", since("3341ce1"))]


def test_file_matches_its_cluster_and_an_edit_causes_no_conflict(release, released, tmp_path):
    Export(tmp_path, release, released).check_edit()


def test_file_is_imported_into_a_new_cluster(release, released, tmp_path):
    export = Export(tmp_path, release, released)
    with export.node("new") as run:
        run("import", export.path, "--json")
        imported = run("export", "-")
    unmarked = {"exported": None}
    assert [line | unmarked for line in imported] == [line | unmarked for line in export.lines]
