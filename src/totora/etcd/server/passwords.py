"""Hashes and checks passwords, without slowing down the node."""

from __future__ import annotations

import asyncio
import hashlib
import hmac
import secrets
from base64 import b64decode, b64encode
from collections.abc import Generator
from contextlib import contextmanager
from typing import Final

from ..wire.status import Code, EtcdError

__all__ = ["LOGINS_MAX", "Passwords"]

HASH_N, HASH_R, HASH_P = 1 << 14, 8, 1
"""Parameters of scrypt (RFC 7914). A hash takes about 50 ms and 16 MiB."""

HASH_BYTES: Final = 64
KEY_BYTES: Final = 32
"""The output of scrypt is the stored hash, followed by a key that is stored nowhere. Each 32 bytes of it are a separate HMAC with
the password (RFC 8018, 5.2), so the hash does not reveal the key.
"""

LOGINS_MAX: Final = 1_024
LOGIN_BYTES: Final = 4_096
"""Maximum number of requests that wait until a password is checked or set. A request counts once more for each `LOGIN_BYTES`."""


class Passwords:
    """Computes one hash at a time, in a thread. A call that is cancelled while it waits computes none."""

    def __init__(self) -> None:
        self._hashing = asyncio.Lock()
        self._waiting = 0

    @contextmanager
    def queued(self, request: bytes) -> Generator[None]:
        """Count a request as waiting during the block. Raises EtcdError if too many wait."""
        weight = 1 + len(request) // LOGIN_BYTES
        if self._waiting + weight > LOGINS_MAX:
            raise EtcdError(Code.RESOURCE_EXHAUSTED, "etcdserver: too many requests")
        self._waiting += weight
        try:
            yield
        finally:
            self._waiting -= weight

    async def hash(self, password: str) -> str:
        """The salt and the hash of a password, as text. No password matches that of the empty one."""
        hashed, _ = await self._derive(password or secrets.token_hex(), secrets.token_bytes(16))
        return hashed

    async def check(self, password: str, stored: str | None) -> bytes | None:
        """A key that only the right password gives; None: the password is wrong, or there is none.

        Both cases take the same time, so that nobody can find out the names of users.
        """
        hashed, key = await self._derive(password, b64decode(stored.split(".")[1]) if stored else b"")
        return key if password and stored and hmac.compare_digest(hashed, stored) else None

    async def _derive(self, password: str, salt: bytes) -> tuple[str, bytes]:
        await self._hashing.acquire()
        # The thread continues after a cancellation, so only its end releases the lock.
        running = asyncio.get_running_loop().run_in_executor(None, _scrypt, password, salt)
        running.add_done_callback(lambda _: self._hashing.release())
        return await asyncio.shield(running)


def _scrypt(password: str, salt: bytes) -> tuple[str, bytes]:
    output = hashlib.scrypt(
        password.encode(),
        salt=salt,
        n=HASH_N,
        r=HASH_R,
        p=HASH_P,
        maxmem=1 << 26,
        dklen=HASH_BYTES + KEY_BYTES,
    )
    return f"scrypt.{b64encode(salt).decode()}.{b64encode(output[:HASH_BYTES]).decode()}", output[HASH_BYTES:]
