"""Each command that reads text gives the same result for UTF-8 as editors save it, and refuses other encodings."""

import json

import pytest
from click.testing import CliRunner

from totora.cli.commands import totora as group
from totora.cli.support.exits import Failed
from totora.cli.support.lines import all_lines

OPERATION = {"client": 1, "op": "put", "key": "é", "value": 1, "status": "ok", "call_ns": 1, "return_ns": 2}
TRACE = [
    {"type": "header", "version": 1, "voters": [1], "note": "é"},
    {"type": "started", "t_ns": 0, "node": 1, "term": 0, "voted_for": None, "commit_index": 0, "log": []},
]
RECORDS = {"check-history": [OPERATION, OPERATION], "check-trace": TRACE, "replay": TRACE}

SAVED = {
    "byte-order mark": lambda lines: "\n".join(lines).encode("utf-8-sig"),
    "CRLF": lambda lines: "".join(f"{line}\r\n" for line in lines).encode("utf-8-sig"),
    "empty first line": lambda lines: "\n".join(["", *lines]).encode("utf-8-sig"),
    "joined files": lambda lines: b"".join(f"{line}\n".encode("utf-8-sig") for line in lines),
}
OTHER_ENCODINGS = "utf-16", "utf-16-le", "utf-16-be", "utf-32", "utf-32-le", "utf-32-be", "cp1252"


@pytest.fixture(params=RECORDS)
def read(request, tmp_path):
    """Return a function that runs a command with a file, given a function from its lines to its bytes."""
    lines = [json.dumps(record, ensure_ascii=False) for record in RECORDS[request.param]]

    def run(save):
        (file := tmp_path / "lines.jsonl").write_bytes(save(lines))
        result = CliRunner().invoke(group, [request.param, str(file)], prog_name="totora")
        return result.exit_code, result.output

    return run


@pytest.mark.parametrize("name", SAVED)
def test_json_lines_are_read_as_editors_save_them(read, name):
    _, plain = read(lambda lines: "\n".join(lines).encode())
    assert read(SAVED[name]) == (0, plain)


@pytest.mark.parametrize("encoding", OTHER_ENCODINGS)
def test_json_lines_in_another_encoding_are_refused_with_the_remedy(read, encoding):
    code, output = read(lambda lines: "\n".join(lines).encode(encoding))
    assert code != 0
    assert "line 1 " in output
    assert "save the text as UTF-8" in output


@pytest.mark.parametrize("before", [b"", b"a line in UTF-8\n"])
@pytest.mark.parametrize("text", ["one\r\ntwo\r\n", "\none", "Жук\nёж", "é"])
@pytest.mark.parametrize("encoding", [each for each in OTHER_ENCODINGS if each != "cp1252"])
def test_lines_in_utf16_or_utf32_are_refused_wherever_they_begin(encoding, text, before):
    """`>>` of Windows PowerShell 5 adds UTF-16 to a file of any encoding."""
    with pytest.raises(Failed, match="save the text as UTF-8"):
        all_lines(before + text.encode(encoding))
