"""A remote traceback shows a source line only from the same file, and only from a module of the receiver."""

import linecache
import sys
from copy import copy
from pathlib import Path
from traceback import format_exception
from types import ModuleType

import pytest
from msgspec.structs import replace

from totora.raft.wire import source_lines
from totora.raft.wire.exceptions import decode_exception, encode_exception, frames_of

SOURCE = """\
def take(count):
    check(count)

def check(count):
    if count > 2:
        raise ValueError("sold out")  # on the node
"""
PLAIN = '  File "stock.py", line 2, in take\n  File "stock.py", line 6, in check'
WITH_LINES = """\
  File "stock.py", line 2, in take
    check(count)
  File "stock.py", line 6, in check
    raise ValueError("sold out")  # on the node"""


def imported(directory, source=SOURCE, name="stock"):
    directory.mkdir()
    (file := directory / "stock.py").write_text(source)
    module = ModuleType(name)
    module.__file__ = str(file)
    exec(compile(source, str(file), "exec"), vars(module))  # noqa: S102
    return module


def raised_in(module):
    with pytest.raises(ValueError, match="sold out") as raised:
        module.take(3)
    return encode_exception(0, raised.value.with_traceback(raised.tb.tb_next))


def shown(raised):
    return str(decode_exception(raised, frozenset()).__cause__).removeprefix("raised on the node:\n")


@pytest.mark.parametrize(
    ("name", "source", "frames"),
    [
        ("stock", SOURCE, WITH_LINES),
        ("__main__", SOURCE, WITH_LINES),
        ("stock", SOURCE.replace("\n", "\r\n"), WITH_LINES),
        ("stock", SOURCE.replace("on the node", "on a client"), PLAIN),
        ("stock", SOURCE.replace(">", "<"), PLAIN),
        ("stock", "\n" + SOURCE, PLAIN),
        ("stock", "", PLAIN),
    ],
)
def test_lines_need_the_same_file(tmp_path, monkeypatch, name, source, frames):
    raised = raised_in(imported(tmp_path / "node"))
    monkeypatch.setitem(sys.modules, "of_the_caller", imported(tmp_path / "caller", source, name))
    assert shown(raised) == frames


@pytest.mark.parametrize("new", ["\n" + SOURCE, SOURCE.replace("count", "items"), "def broken(", None])
def test_file_that_was_replaced_under_the_node_gives_no_lines(tmp_path, monkeypatch, new):
    monkeypatch.setitem(sys.modules, "stock", module := imported(tmp_path / "node"))
    file = tmp_path / "node/stock.py"
    file.unlink() if new is None else file.write_text(new)
    assert shown(raised_in(module)) == PLAIN


def test_long_file_gives_no_lines(tmp_path, monkeypatch):
    module = imported(tmp_path / "node", SOURCE + "#" * source_lines.SOURCE_CHARS_MAX)
    monkeypatch.setitem(sys.modules, "stock", module)
    assert shown(raised_in(module)) == PLAIN


def test_file_that_is_not_imported_is_not_read(tmp_path, monkeypatch):
    module, read = imported(tmp_path / "node"), []
    raised = raised_in(module)
    monkeypatch.setitem(sys.modules, "compiled", compiled := ModuleType("compiled"))
    compiled.__file__ = str(tmp_path / "compiled.so")
    monkeypatch.chdir(tmp_path / "node")
    monkeypatch.syspath_prepend(tmp_path / "node")
    with monkeypatch.context() as patch:
        patch.setattr(linecache, "getlines", read.append)
        for path in "stock.py", module.__file__, "../node/stock.py", "compiled.so":
            frames = raised.frames.replace("stock.py", path)
            assert shown(replace(raised, frames=frames)) == PLAIN.replace("stock.py", path)
    assert [path for path in read if path.startswith(str(tmp_path)) or not Path(path).is_absolute()] == []


@pytest.mark.parametrize("number", ["0", "-1", "7", "9" * 5_000])
def test_line_outside_of_the_file_is_left_out(tmp_path, monkeypatch, number):
    monkeypatch.setitem(sys.modules, "stock", module := imported(tmp_path / "node"))
    raised = raised_in(module)
    assert "sold out" not in shown(replace(raised, frames=raised.frames.replace("line 6", f"line {number}")))


def test_lines_survive_being_sent_again(tmp_path, monkeypatch):
    monkeypatch.setitem(sys.modules, "stock", module := imported(tmp_path / "node"))
    error = decode_exception(raised_in(module), frozenset())
    assert WITH_LINES in "".join(format_exception(error))
    assert WITH_LINES in str(copy(error.__cause__))
    assert (shown(encode_exception(0, error)), frames_of(error)) == (WITH_LINES, PLAIN)
