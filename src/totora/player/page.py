"""`make_page`: writes the data of a run into the HTML page."""

import hashlib
from base64 import b64encode
from collections.abc import Iterable, Sequence
from html import escape
from importlib.resources import files
from string import Template
from typing import Final

import msgspec

from .cases import Labels
from .data import Failure, Note, page_data

SCRIPTS: Final = ("model.js", "timeline.js", "panel.js", "controls.js")


def make_page(
    lines: Iterable[bytes | str],
    *,
    title: str,
    failures: Sequence[Failure] = (),
    notes: Sequence[Note] = (),
    labels: Labels | None = None,
    routine: bool = False,
) -> str:
    """Return a page that shows a trace, without external files.

    lines: a valid trace.
    failures: what went wrong in the run.
    notes: notes that the page shows between the events.
    labels: the content of entries as text, by index and term.
    routine: whether the page first shows heartbeats and other events that change nothing.
    """
    data = page_data(lines, failures, notes, labels or {}) | {"title": title, "routine": routine}
    page = files("totora.player") / "page"
    script = "".join(["'use strict';\n", *((page / name).read_text("utf-8") for name in SCRIPTS)])
    digest = b64encode(hashlib.sha256(script.encode()).digest()).decode()
    return Template((page / "page.html").read_text("utf-8")).substitute(
        title=escape(title),
        style=(page / "page.css").read_text("utf-8"),
        script=script,
        digest=digest,
        data=_embedded(data),
    )


def _embedded(data: object) -> str:
    """Encode data as JSON for a script element. `<`, `>` and `&` are escaped, so that no text can end the element."""
    text = msgspec.json.encode(data).decode()
    return text.replace("&", r"\u0026").replace("<", r"\u003c").replace(">", r"\u003e")
