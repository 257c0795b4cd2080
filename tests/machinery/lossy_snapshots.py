"""Lets a node take a snapshot that lacks data, as releases up to 0.17.0 did. Their files must still open."""

from contextlib import contextmanager

import pytest

from totora.state.replica.saver import SaveJob


@contextmanager
def lossy_snapshots():
    finish = SaveJob.finish

    def finish_unchecked(job):
        job.is_snapshot = False
        return finish(job)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(SaveJob, "finish", finish_unchecked)
        yield
