"""Release 0.15.0 has recorded after the first `wake` that its data requires rules 14. Such data opens."""

import random

import pytest

from support.ports import free_addresses
from tests.released.release import data, python
from tests.released.stored.waking_names import PROGRAM, STEPS
from totora.offline.frozen import frozen
from totora.raft.system.disk import RealDisk
from totora.version_numbers import library_of


@pytest.mark.slow
@pytest.mark.parametrize("release", ["4add17a"])
@pytest.mark.parametrize("name", STEPS)
def test_data_that_requires_rules_14_opens(release, name, tmp_path):
    data(tmp_path, release, "waking")
    with frozen(RealDisk(str(tmp_path / name)), random.Random(1)) as found:
        assert library_of(found.recovered.summary.machine_version) == 14
    (tmp_path / "names.py").write_text(PROGRAM)
    nodes = "1={}:{}".format(*free_addresses(1)[1])
    assert python("names.py", nodes, name, "c", *STEPS[name], cwd=tmp_path).strip() == "a b c"
