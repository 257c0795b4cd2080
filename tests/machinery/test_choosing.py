"""Marks and the command line decide which cases run."""

import os

import pytest

from tests.machinery.programs import Program
from tests.machinery.sample_project import create_project

pytestmark = pytest.mark.slow

SAMPLE = """
import pytest
from tests.machinery.marks import marked

@pytest.mark.parametrize("row", marked("abc", slow_from=1, release_from=2))
def test_rows(row): pass

@pytest.mark.slow
@pytest.mark.required
def test_always(): pass
"""

MARKED_FILE = """
import pytest
pytestmark = pytest.mark.slow
def test_file(): pass
"""


@pytest.fixture
def project(tmp_path):
    tests = create_project(tmp_path)
    (tests / "test_sample.py").write_text(SAMPLE)
    (tests / "test_marked.py").write_text(MARKED_FILE)
    return tmp_path


def run_pytest(project, *words, code=0, large="0"):
    options = "-rp", "-p", "no:asyncio", f"--basetemp={project / 'temporary'}"
    with Program(["-m", "pytest", *options, *words], {**os.environ, "LARGE": large}, cwd=project) as program:
        output = b"".join(program.communicate()).decode()
    assert program.wait() == code, output
    return output


def passed(project, *words):
    lines = run_pytest(project, *words).splitlines()
    return {line.partition("::test_")[2] for line in lines if line.startswith("PASSED")}


@pytest.mark.parametrize(
    ("words", "expected"),
    [
        ([], "rows[a]"),
        (["tests"], "rows[a]"),
        (["-k", "rows"], "rows[a]"),
        (["tests/test_marked.py"], "file"),
        (["tests", "tests/test_marked.py"], "rows[a] file"),
        (["-n1", "tests/test_sample.py::test_rows"], "rows[a] rows[b] rows[c]"),
        (["-m", "not release"], "rows[a] rows[b] always file"),
        (["--required"], "always"),
        (["--share", "1/1"], "rows[b] rows[c] always file"),
    ],
    ids=str,
)
def test_command_line_chooses_by_marks(project, words, expected):
    assert passed(project, *words) == set(expected.split())


@pytest.mark.parametrize(
    ("words", "is_noted"),
    [
        ([], True),
        (["tests"], True),
        (["tests/test_plain.py"], False),
        (["tests/test_plain.py::test_plain"], False),
    ],
    ids=str,
)
def test_marked_file_counts_as_left_out_only_if_its_folder_is_named(project, words, is_noted):
    (project / "tests/test_sample.py").unlink()
    (project / "tests/test_plain.py").write_text("def test_plain(): pass")
    assert ("were left out" in run_pytest(project, *words)) == is_noted


@pytest.mark.required
def test_each_marked_case_is_in_one_share_which_new_cases_do_not_change(project):
    (project / "tests/test_sample.py").write_text(SAMPLE.replace('"abc"', "range(30)"))
    shares = [passed(project, f"--share={number}/3") for number in (1, 2, 3)]
    assert sum(map(len, shares)) == len(set().union(*shares)) == 31
    (project / "tests/test_first.py").write_text(MARKED_FILE.replace("test_file", "test_new"))
    assert passed(project, "--share=2/3", "--required", "-n2") - {"new"} == shares[1] | {"always"}


@pytest.mark.parametrize("share", ["", "3", "0/3", "4/3"])
def test_invalid_share_is_refused(project, share):
    assert "like 3/12" in run_pytest(project, f"--share={share}", code=pytest.ExitCode.USAGE_ERROR)


def test_release_implies_slow(project):
    (project / "tests/test_marked.py").write_text(MARKED_FILE.replace("slow", "release"))
    assert passed(project, "-m", "not slow") == {"rows[a]"}


def test_only_a_file_that_is_certainly_marked_is_not_imported(project):
    (project / "tests/test_marked.py").write_text(MARKED_FILE + "assert False")
    (project / "tests/test_maybe.py").write_text(MARKED_FILE.replace(".slow", ".slow if False else []"))
    (project / "tests/test_text.py").write_text(f'TEXT = """{MARKED_FILE}"""\ndef test_text(): pass')
    assert passed(project) == {"rows[a]", "file", "text"}


LACKING = """
import pytest

@pytest.mark.lacks("a server")
def test_server(): assert False

@pytest.mark.slow
@pytest.mark.lacks("a cluster")
def test_cluster(): assert False
"""


@pytest.mark.parametrize("words", [[], ["-n1", "-m", "not release"]], ids=str)
def test_missing_program_is_reported_without_failing_the_run(project, words):
    (project / "tests/test_lacking.py").write_text(LACKING)
    output = run_pytest(project, *words, large="1")
    assert "not run: tests/test_lacking.py::test_server needs a server" in output
    assert ("test_cluster needs a cluster" in output) == bool(words), "`make test` never runs it"


def test_skipped_test_fails_only_a_run_at_large_sizes(project):
    (project / "tests/test_sample.py").write_text("import pytest\ndef test_skip(): pytest.skip()")
    run_pytest(project)
    assert "allows no skipped test" in run_pytest(project, large="1", code=1)


def test_long_case_is_listed_unless_it_is_marked(project):
    (project / "tests/test_sample.py").write_text(
        SAMPLE.replace("(row): pass", "(row): import time; time.sleep(1.1)")
    )
    output = run_pytest(project, "-n1", "tests/test_sample.py")
    listed = [line.partition(" s  ")[2] for line in output.splitlines() if " s  tests/" in line]
    assert listed == ["tests/test_sample.py::test_rows[a]"]
