"""Browsers that book seats through the balancer, over HTTPS."""

import json
import ssl
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager, suppress
from http.client import HTTPException, HTTPSConnection
from itertools import count
from typing import Final

from support.waiting import eventually_in_thread
from tests.deploy.hosts.machines import DESK, say

BROWSERS: Final = 3
PAUSE_S: Final = 1.0
WAIT_S: Final = 300


class Load:
    """acknowledged: the guests that the cluster must have. unanswered: those that it may have."""

    def __init__(self, ca, guests):
        self._tls = ssl.create_default_context(cadata=ca)
        self._numbers = count()
        self._in_a_row = 0
        self.acknowledged, self.unanswered = list(guests), []

    def request(self, method, path):
        """The JSON of the answer. None: it has failed."""
        connection = HTTPSConnection(f"10.0.0.{DESK}", timeout=90, context=self._tls)
        with closing(connection), suppress(OSError, HTTPException):
            connection.request(method, path)
            with connection.getresponse() as response:
                return json.load(response) if response.status == 200 else None
        return None

    def get(self, path):
        return eventually_in_thread(path, lambda: self.request("GET", path), WAIT_S, every_s=PAUSE_S)

    @contextmanager
    def during(self, event, *, restarts=None):
        """Write before, during and after the block. Then the cluster must have each acknowledged guest once.

        restarts: how many hosts stop in order, each of which may fail one request of each browser. None: any may fail.
        """
        ended = threading.Event()
        acknowledged, unanswered = len(self.acknowledged), len(self.unanswered)
        with ThreadPoolExecutor(BROWSERS) as pool:
            browsers = [pool.submit(self._book_until, ended) for _ in range(BROWSERS)]
            try:
                self.wait_for_writes()
                yield
                self.wait_for_writes()
            finally:
                ended.set()
        for browser in browsers:
            browser.result()
        self.compare(self.get("/guests"))
        acknowledged, unanswered = len(self.acknowledged) - acknowledged, len(self.unanswered) - unanswered
        say(f"{event}: {acknowledged} writes acknowledged, none of them lost; {unanswered} requests failed")
        assert restarts is None or unanswered <= restarts * BROWSERS, "the site was down"

    def compare(self, stored):
        assert len(set(stored)) == len(stored), "a write has taken effect twice"
        assert set(self.acknowledged) - set(stored) == set(), "acknowledged writes are lost"
        assert set(stored) <= {*self.acknowledged, *self.unanswered}

    def wait_for_writes(self):
        """The balancer takes the hosts in turn, so this fails if it keeps using a broken one."""
        self._in_a_row = 0
        eventually_in_thread("12 writes in a row succeed", lambda: self._in_a_row >= 12, WAIT_S, every_s=0.1)

    def _book_until(self, ended):
        while not ended.wait(PAUSE_S):
            guest = f"guest-{next(self._numbers)}"
            if self.request("POST", f"/events/1/bookings?guest={guest}") is None:
                self._in_a_row = 0
                self.unanswered.append(guest)
            else:
                self._in_a_row += 1
                self.acknowledged.append(guest)
