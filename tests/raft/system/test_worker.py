"""`ThreadWorker` delivers every result once and in order, with and without a pipe."""

import asyncio
import errno
import os
import threading

import pytest

from totora.raft.system.worker import ThreadWorker, on_worker


@pytest.mark.parametrize("use_pipe", [False, True])
@pytest.mark.parametrize("finished_before_close", [0, 1, 3])
def test_results_arrive_after_close(use_pipe, finished_before_close):
    async def main():
        descriptors = len(os.listdir("/dev/fd"))
        worker = ThreadWorker(asyncio.get_running_loop(), "test", use_pipe=use_pipe)
        results = asyncio.Queue()
        reached, closed = threading.Event(), threading.Event()

        def job(number):
            if number == finished_before_close:
                reached.set()
                closed.wait()
            return number

        for number in range(4):
            worker.submit(lambda number=number: job(number), lambda result, _: results.put_nowait(result))
        reached.wait()
        worker.close()
        early = [await results.get() for _ in range(finished_before_close)]
        closed.set()
        late = [await results.get() for _ in range(4 - finished_before_close)]
        worker.finish()
        assert early + late == [0, 1, 2, 3]
        assert len(os.listdir("/dev/fd")) <= descriptors

    asyncio.run(main())


def test_works_without_free_descriptors(monkeypatch):
    def pipe():
        raise OSError(errno.EMFILE, "Too many open files")

    async def main():
        worker = ThreadWorker(asyncio.get_running_loop(), "test", use_pipe=True)
        assert await on_worker(worker, lambda: 7) == 7
        worker.finish()

    monkeypatch.setattr(os, "pipe", pipe)
    asyncio.run(main())
