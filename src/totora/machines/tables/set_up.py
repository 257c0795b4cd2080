"""`SetUp`: keeps what a program changes in place before an object is in use, as in `ledger.admins.append("root")`."""

from __future__ import annotations

from typing import Any, Final

from ..drafts.draft import Draft
from ..written.check import Checks

KEPT_MAX: Final = 64
"""This many of the latest values of an attribute still belong to their rows after a call. Each call encodes them again."""


class SetUp:
    """A draft that belongs to no transaction. It is stored whenever a call, a snapshot or a node needs the rows."""

    def __init__(self, draft: Draft) -> None:
        self._draft: Final = draft
        self._stored: dict[Any, bytes] | None = None
        """The rows of the values that were kept; None: no call can have changed the rows since the draft was last used."""

    def draft(self) -> Draft:
        """The draft, without the values whose rows a command has changed."""
        draft = self._draft
        if self._stored is not None:
            draft.resume()
            for key, row in self._stored.items():
                if draft.rows.get(key) != row:
                    del draft.values[key]
            self._stored = None
        return draft

    def store(self) -> None:
        """Raises InvalidRequest if a value cannot be stored. It then stays in the draft, so that it can be corrected."""
        draft = self.draft()
        draft.commit(encoded := draft.encoded(Checks.EITHER))
        self._stored = dict(encoded[-KEPT_MAX:]) if draft.written is draft.values else {}
        kept = {key: draft.values[key] for key in self._stored}
        draft.written.clear()
        draft.values.clear()
        draft.values.update(kept)
