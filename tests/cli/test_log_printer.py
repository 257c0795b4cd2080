"""A reader of the log that stalls blocks neither the node nor the end of its process."""

import json
import logging
import os
import sys
from concurrent.futures import ThreadPoolExecutor

import pytest

from support.waiting import HANG_S
from totora.cli.support import log_printer
from totora.cli.support.log_printer import LogPrinter
from totora.raft.system.log_messages import log_event

RECORD = logging.makeLogRecord(
    {"name": "totora", "levelname": "INFO", "event": "waiting", "fields": {"why": "x" * 50_000}}
)


def blocked_printer(monkeypatch, stream, close_s):
    """A printer that has got 100 lines, which is more than the pipe and its queue hold."""
    monkeypatch.setattr(sys, "stdout", stream)
    monkeypatch.setattr(sys, "stderr", stream)
    monkeypatch.setattr(log_printer, "LINES_MAX", 30)
    monkeypatch.setattr(log_printer, "CLOSE_S", close_s)
    printer = LogPrinter(1, as_json=True)
    for _ in range(100):
        printer.handle(RECORD)
    return printer


@pytest.mark.parametrize("is_blocking", [True, False])
def test_each_line_is_printed_or_counted(monkeypatch, is_blocking):
    read_end, write_end = os.pipe()
    os.set_blocking(write_end, is_blocking)
    with open(read_end) as reader, ThreadPoolExecutor() as pool, open(write_end, "w") as writer:
        printer = blocked_printer(monkeypatch, writer, HANG_S)
        lines = pool.submit(reader.readlines)
        printer.finish()
        monkeypatch.undo()
    events = [json.loads(line) for line in lines.result()]
    dropped = sum(each["count"] for each in events if each["event"] == "log_dropped")
    assert 0 < dropped == 100 - sum(each["event"] == "waiting" for each in events)


def test_last_error_message_does_not_block(monkeypatch):
    read_end, write_end = os.pipe()
    with open(write_end, "w") as writer:
        printer = blocked_printer(monkeypatch, writer, 0.01)
        printer.finish()
        monkeypatch.undo()
        assert os.path.samestat(os.fstat(write_end), os.stat(os.devnull))
        os.close(read_end)
        printer._join()


def test_console_handler_of_the_service_is_replaced(monkeypatch, capfd):
    monkeypatch.setattr(log_printer, "CLOSE_S", HANG_S)
    console = logging.StreamHandler(sys.stdout)
    console.setFormatter(logging.Formatter("shop: %(message)s"))
    console.setLevel(logging.ERROR)
    with monkeypatch.context() as patch:
        patch.setattr(logging.root, "handlers", [console])
        with LogPrinter(1, as_json=False):
            assert console not in logging.root.handlers
            log_event(logging.ERROR, "stopped", {"node": 1})
            logging.getLogger("shop").warning("hidden")
            logging.getLogger("shop").error("sold", extra={"event": "sale", "fields": 3})
        assert logging.root.handlers == [console]
    out, err = capfd.readouterr()
    assert (out, err.count("node 1 has stopped")) == ("shop: sold\n", 1)


def test_invalid_record_does_not_raise(monkeypatch, capfd):
    monkeypatch.setattr(log_printer, "CLOSE_S", HANG_S)
    printer = LogPrinter(1, as_json=False)
    printer.handle(logging.makeLogRecord({"msg": "%d", "args": ("x",), "pathname": "shop.py", "lineno": 7}))
    printer.finish()
    assert "shop.py:7: TypeError" in capfd.readouterr().err


def test_events_are_printed_after_dict_config(monkeypatch, capfd):
    monkeypatch.setattr(log_printer, "CLOSE_S", HANG_S)
    monkeypatch.setattr(logging.getLogger("totora"), "disabled", True)
    with LogPrinter(1, as_json=False):
        log_event(logging.ERROR, "stopped", {"node": 1})
    assert "node 1 has stopped" in capfd.readouterr().err
