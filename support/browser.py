"""Drives a page in headless Chromium through the DevTools protocol over a pipe. No port is opened, no driver is needed."""

import base64
import contextlib
import json
import os
import shutil
import subprocess
import sys
from collections.abc import Generator
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any, BinaryIO, Final

__all__ = ["Browser", "Page", "browser"]

OPTIONS: Final = (
    "--headless",
    "--remote-debugging-pipe",
    "--disable-gpu",
    "--disable-quic",
    "--disable-dev-shm-usage",
    "--no-first-run",
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-sync",
)

WITH_PIPES: Final = """
import fcntl, os, sys
commands, answers = (fcntl.fcntl(int(pipe), fcntl.F_DUPFD, 10) for pipe in sys.argv[1:3])
os.dup2(commands, 3)
os.dup2(answers, 4)
os.execv(sys.argv[3], sys.argv[3:])
"""
"""Python passes pipes only under their own numbers. This program gives them the numbers that the browser expects."""


class Page:
    """One page in the browser."""

    def __init__(self, browser: Browser, session: str) -> None:
        self._browser = browser
        self._session = session

    def call(self, method: str, **parameters: Any) -> Any:
        """Call a method of the DevTools protocol for this page."""
        return self._browser.call(method, session=self._session, **parameters)

    def size(self, width: int, height: int, *, dark: bool = False) -> None:
        self.call(
            "Emulation.setDeviceMetricsOverride",
            width=width,
            height=height,
            deviceScaleFactor=1,
            mobile=False,
        )
        scheme = {"name": "prefers-color-scheme", "value": "dark" if dark else "light"}
        self.call("Emulation.setEmulatedMedia", features=[scheme])

    def open(self, url: str) -> None:
        """Open a page of the run player, and wait until it is ready."""
        self.call("Page.navigate", url=url)
        self.wait("location.href.startsWith('file:') && document.documentElement?.dataset.ready === 'yes'")

    def run(self, script: str) -> Any:
        """Return the value of an expression, which may be a promise. Raises AssertionError if it throws."""
        answer = self.call("Runtime.evaluate", expression=script, returnByValue=True, awaitPromise=True)
        assert "exceptionDetails" not in answer, answer["exceptionDetails"]
        return answer["result"].get("value")

    def wait(self, condition: str) -> None:
        """Wait until an expression is true. The next page may replace the one in which it was asked."""
        while True:
            with contextlib.suppress(ReplacedError):
                if self.run(f"new Promise(done => setTimeout(() => done(Boolean({condition})), 5))"):
                    return

    def text(self, id: str) -> str:
        return str(self.run(f"document.getElementById({id!r}).textContent"))

    def press(self, key: str, text: str = "") -> None:
        """Press a key: its name, and the text that it enters."""
        self.call("Input.dispatchKeyEvent", type="keyDown", key=key, text=text)
        self.call("Input.dispatchKeyEvent", type="keyUp", key=key)

    def type(self, text: str) -> None:
        self.call("Input.insertText", text=text)

    def click(self, x: float, y: float) -> None:
        for kind in ("mousePressed", "mouseReleased"):
            self.call("Input.dispatchMouseEvent", type=kind, x=x, y=y, button="left", clickCount=1)

    def click_on(self, id: str) -> None:
        x, y = self.run(
            f"(box => [box.x + box.width / 2, box.y + box.height / 2])(document.getElementById({id!r}).getBoundingClientRect())"
        )
        self.click(x, y)

    def picture(self, file: Path) -> None:
        """Write a screenshot."""
        self.run("new Promise(done => requestAnimationFrame(() => requestAnimationFrame(done)))")
        file.write_bytes(base64.b64decode(self.call("Page.captureScreenshot")["data"]))


class ReplacedError(Exception):
    """The page was replaced by another one while it ran a script."""


class Browser:
    """The connection to one browser process. Commands are sent one after another."""

    def __init__(self, commands: BinaryIO, answers: BinaryIO) -> None:
        self._commands = commands
        self._answers = answers
        self._number = 0
        self._buffer = b""

    def call(self, method: str, *, session: str | None = None, **parameters: Any) -> Any:
        """Send a command and wait for its answer. Events in between are ignored."""
        self._number += 1
        command: dict[str, Any] = {"id": self._number, "method": method, "params": parameters}
        if session is not None:
            command["sessionId"] = session
        self._commands.write(json.dumps(command).encode() + b"\0")
        self._commands.flush()
        while True:
            answer = self._next()
            if answer.get("id") != self._number:
                continue
            if "error" in answer:
                if "context" in answer["error"]["message"] or "navigated" in answer["error"]["message"]:
                    raise ReplacedError
                raise AssertionError(f"{method}: {answer['error']}")
            return answer["result"]

    def _next(self) -> dict[str, Any]:
        while b"\0" not in self._buffer:
            data = os.read(self._answers.fileno(), 1 << 16)
            assert data, "the browser runs"
            self._buffer += data
        message, _, self._buffer = self._buffer.partition(b"\0")
        decoded: dict[str, Any] = json.loads(message)
        return decoded

    def page(self) -> Page:
        target = self.call("Target.createTarget", url="about:blank")["targetId"]
        session = self.call("Target.attachToTarget", targetId=target, flatten=True)["sessionId"]
        return Page(self, session)


@contextlib.contextmanager
def browser() -> Generator[Browser]:
    """Start Chromium. It reads commands from file descriptor 3 and writes answers to 4."""
    program = shutil.which("chromium") or shutil.which("google-chrome") or shutil.which("chromium-browser")
    assert program is not None, "chromium is on the PATH"
    options = [*OPTIONS, *(("--no-sandbox",) if os.geteuid() == 0 else ())]
    with contextlib.ExitStack() as stack:
        profile = stack.enter_context(TemporaryDirectory(ignore_cleanup_errors=True))
        theirs_in, ours_out = os.pipe()
        ours_in, theirs_out = os.pipe()
        commands = stack.enter_context(os.fdopen(ours_out, "wb"))
        answers = stack.enter_context(os.fdopen(ours_in, "rb"))
        words = [
            sys.executable,
            "-S",
            "-E",
            "-c",
            WITH_PIPES,
            str(theirs_in),
            str(theirs_out),
            program,
            *options,
        ]
        process = subprocess.Popen(
            [*words, f"--user-data-dir={profile}"],
            pass_fds=(theirs_in, theirs_out),
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
            env={**os.environ, "HOME": profile},
        )
        os.close(theirs_in)
        os.close(theirs_out)
        connection = Browser(commands, answers)
        try:
            yield connection
            connection.call("Browser.close")
        except BaseException:
            process.kill()
            raise
        finally:
            process.wait()
