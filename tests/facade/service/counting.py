"""The processes of `test_shared_counter`: nodes, and workers that count with threads, a fork and interrupts."""

import asyncio
import os
import random
import signal
import sys
import threading
import time
from contextlib import suppress

import msgspec

from support.waiting import HANG_S
from totora import Node, Service, Settings, tls_contexts
from totora.objects import Counter

counter = Counter()
service = Service(counter, settings=Settings(request_timeout_s=HANG_S))


class Record(msgspec.Struct):
    """One call. value: its result; None: it was interrupted. is_lent: its client had lent its connection before it."""

    adds: bool
    call_ns: int
    is_lent: bool
    return_ns: int = 0
    value: int | None = None


def node():
    """Run the node with this ID and directory until the input ends."""
    id, folder = sys.argv[2:]
    tls = tls_contexts(*(os.environ[f"TOTORA_TLS_{name}"] for name in ("CERT", "KEY", "CA")))
    with Node(int(id), os.environ["TOTORA_NODES"], objects=[Counter()], data_dir=folder, tls=tls):
        sys.stdin.read()


class Worker:
    """Makes calls until the file `stop` exists in the folder, and then writes its records there."""

    def __init__(self, folder):
        self._folder, self._records, self._is_interruptible = folder, [], False

    def _begin(self):
        link = getattr(counter.__totora__.binding.caller, "_link", None)
        lender = None if link is None else link.lender
        record = Record(
            random.random() < 0.7, time.monotonic_ns(), lender is not None and lender.loan is not None
        )
        self._records.append(record)
        return record, counter.add if record.adds else counter.get

    def _continues(self):
        return not os.path.exists(f"{self._folder}/stop")

    def block(self, pause_s):
        while self._continues():
            record, method = self._begin()
            record.value, record.return_ns = method.wait(), time.monotonic_ns()
            time.sleep(random.uniform(0, pause_s))

    async def wait_on_loop(self, pause_s):
        while self._continues():
            record, method = self._begin()
            record.value, record.return_ns = await method(), time.monotonic_ns()
            await asyncio.sleep(random.uniform(0, pause_s))

    def block_with_interrupts(self):
        signal.signal(signal.SIGALRM, self._interrupt)
        while self._continues():
            record, method = self._begin()
            with suppress(KeyboardInterrupt):
                self._is_interruptible = random.random() < 0.05
                signal.setitimer(signal.ITIMER_REAL, random.uniform(1e-5, 10 ** random.uniform(-4, -2)))
                value = method.wait()
                self._is_interruptible = False
                record.value, record.return_ns = value, time.monotonic_ns()
            time.sleep(0.002)
        signal.setitimer(signal.ITIMER_REAL, 0)

    def _interrupt(self, *_):
        if self._is_interruptible:
            self._is_interruptible = False
            raise KeyboardInterrupt

    def save(self):
        with open(f"{self._folder}/{os.getpid()}.json", "wb") as file:
            file.write(msgspec.json.encode(self._records))


def worker():
    """It forks while its threads are making calls."""
    folder = sys.argv[2]
    own = Worker(folder)
    for _ in range(10):
        counter.get.wait()
    threads = [
        threading.Thread(target=own.block, args=[0.1]),
        threading.Thread(target=lambda: asyncio.run(own.wait_on_loop(0.1))),
    ]
    for thread in threads:
        thread.start()
    if not (child := os.fork()):
        own = Worker(folder)
        asyncio.run(own.wait_on_loop(0.004))
        own.save()
        os._exit(0)
    own.block_with_interrupts()
    for thread in threads:
        thread.join()
    own.save()
    assert os.waitpid(child, 0)[1] == 0


if __name__ == "__main__":
    globals()[sys.argv[1]]()
