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
UPLOAD_S: Final = 40
"""It exceeds both default timeouts of gunicorn."""


class Load:
    """acknowledged: the guests that the cluster must have. unanswered: those that it may have.

    statuses: the HTTP statuses since the latest `during` began.
    """

    def __init__(self, ca, guests):
        self._tls = ssl.create_default_context(cadata=ca)
        self._numbers = count()
        self._in_a_row = 0
        self.acknowledged, self.unanswered = list(guests), []
        self.statuses = set()

    def request(self, method, path, body=None, headers=()):
        """The JSON of the answer. None: it has failed."""
        connection = HTTPSConnection(f"10.0.0.{DESK}", timeout=90, context=self._tls)
        with closing(connection), suppress(OSError, HTTPException):
            connection.request(method, path, body, dict(headers))
            with connection.getresponse() as response:
                self.statuses.add(response.status)
                return json.load(response) if response.status == 200 else None
        return None

    def get(self, path):
        return eventually_in_thread(path, lambda: self.request("GET", path), WAIT_S, every_s=PAUSE_S)

    @contextmanager
    def during(self, event, *, is_planned=False, uploaders=0):
        """Write before, during and after the block. Then the cluster must have each acknowledged guest once.

        is_planned: no request may fail. uploaders: how many more browsers keep sending slow uploads.
        """
        ended = threading.Event()
        acknowledged, unanswered = len(self.acknowledged), len(self.unanswered)
        with ThreadPoolExecutor(BROWSERS + uploaders) as pool:
            browsers = [pool.submit(self._book_until, ended) for _ in range(BROWSERS)]
            browsers += [pool.submit(self._upload_until, ended) for _ in range(uploaders)]
            try:
                self.wait_for_writes()
                self.statuses.clear()
                yield
                self.wait_for_writes()
            finally:
                ended.set()
        for browser in browsers:
            browser.result()
        self.compare(self.get("/guests"))
        acknowledged, unanswered = len(self.acknowledged) - acknowledged, len(self.unanswered) - unanswered
        say(f"{event}: {acknowledged} writes acknowledged, none of them lost; {unanswered} requests failed")
        assert not (is_planned and unanswered), "requests have failed"

    def _upload_until(self, ended):
        def pieces():
            for _ in range(UPLOAD_S):
                yield bytes(20_000)
                ended.wait(1)

        size = UPLOAD_S * 20_000
        while not ended.is_set():
            assert self.request("POST", "/upload", pieces(), {"Content-Length": size}) == size

    def compare(self, stored):
        assert len(set(stored)) == len(stored), "a write has taken effect twice"
        assert set(self.acknowledged) - set(stored) == set(), "acknowledged writes are lost"
        assert set(stored) <= {*self.acknowledged, *self.unanswered}

    def wait_for_writes(self):
        """The balancer takes the hosts in turn, so this fails if it keeps using a broken one."""
        self._in_a_row = 0
        eventually_in_thread("12 writes in a row succeed", lambda: self._in_a_row >= 12, WAIT_S, every_s=0.1)

    def _opens_page(self):
        about = self.request("GET", "/about")
        return about is not None and self.request("GET", f"/static/{about[1]}") is not None

    def _book_until(self, ended):
        while not ended.wait(PAUSE_S):
            guest = f"guest-{next(self._numbers)}"
            if not self._opens_page() or self.request("POST", f"/events/1/bookings?guest={guest}") is None:
                self._in_a_row = 0
                self.unanswered.append(guest)
            else:
                self._in_a_row += 1
                self.acknowledged.append(guest)
