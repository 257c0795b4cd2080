"""Equal disks that only totora fills stop no node, and the guide's remedy makes room. See `filling.py`."""

import subprocess
import sys
from pathlib import Path

import pytest

from support.waiting import HANG_S
from tests.machinery.marks import marked
from tests.sqlite.connections import filling

pytestmark = [pytest.mark.slow] + [pytest.mark.lacks("mount namespaces")] * (not filling.can_mount())


def run(folder, work, seed=0):
    command = [*filling.UNSHARE, sys.executable, "-m", filling.__name__, folder, work, str(seed)]
    subprocess.run(command, cwd=Path(__file__).parents[3], check=True, timeout=8 * HANG_S)


@pytest.mark.parametrize("seed", marked(range(2), release_from=1))
@pytest.mark.parametrize("mix", filling.MIXES)
def test_full_disks_refuse_growth_and_stop_no_node(mix, seed, tmp_path):
    run(tmp_path, mix, seed)


@pytest.mark.parametrize("removal", filling.REMOVALS)
def test_large_removal_is_refused_until_it_fits_and_stops_no_node(removal, tmp_path):
    run(tmp_path, removal)
