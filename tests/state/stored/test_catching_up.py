"""A follower discards its outdated database only if that makes room for the leader's snapshot."""

import errno
import sqlite3
from contextlib import nullcontext
from unittest.mock import Mock

import pytest

from totora import LocalFailure
from totora.state.stored.state import StoredState

SPACE = errno.ENOSPC, errno.EDQUOT, "SQLITE_FULL", "SQLITE_IOERR_WRITE"
OTHERS = errno.ENOMEM, errno.EMFILE, errno.EROFS, errno.EIO, "SQLITE_CANTOPEN", "SQLITE_IOERR_NOMEM"


@pytest.mark.parametrize("code", [*SPACE, *OTHERS])
def test_only_a_lack_of_space_discards_the_database(code):
    failure = LocalFailure("the restore has failed")
    if isinstance(code, int):
        failure.__cause__ = OSError(code, "")
    else:
        failure.__cause__ = sqlite3.OperationalError()
        failure.__cause__.sqlite_errorname = code
    state = Mock(install=Mock(side_effect=[failure, None]), thread=Mock(call=lambda job: job()))
    with nullcontext() if code in SPACE else pytest.raises(LocalFailure):
        StoredState.catch_up(state, lambda: iter(()))
    assert state._data.discard.called == (code in SPACE)
