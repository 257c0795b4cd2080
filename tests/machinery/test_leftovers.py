"""A run of the tests finds and ends its own processes, and no others."""

import subprocess
import sys

import pytest

from tests.machinery.pages import ROOT

RUN = """
import subprocess
from tests.machinery.leftovers import end_marked, mark_children

with subprocess.Popen(["sleep", "601"]) as other:
    mark = mark_children()
    subprocess.run(["/bin/sh", "-c", "/bin/sleep 602 &"], env={}, start_new_session=True)
    print(end_marked(mark, 0.5), other.poll())
    other.kill()
"""


@pytest.mark.slow
@pytest.mark.skipif(sys.platform != "linux", reason="needs /proc")
def test_orphan_without_variables_is_ended_but_not_an_earlier_process():
    output = subprocess.check_output([sys.executable, "-c", RUN], cwd=ROOT, text=True, timeout=60)
    assert "sleep 602" in output
    assert "sleep 601" not in output
    assert output.endswith(" None\n")
