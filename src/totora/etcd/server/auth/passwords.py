"""Hashes and checks passwords, without slowing down the node."""

import asyncio
import hashlib
import hmac
import re
import secrets
from base64 import b64decode, b64encode
from collections.abc import Callable, Generator
from contextlib import contextmanager
from functools import partial
from importlib.util import find_spec
from typing import Final

lazy import bcrypt

from ....errors import ConfigurationError
from ...wire.status import Code, EtcdError

HASH_N, HASH_R, HASH_P = 1 << 14, 8, 1
"""Parameters of scrypt (RFC 7914). A hash takes about 50 ms and 16 MiB."""

HASH_BYTES: Final = 64
KEY_BYTES: Final = 32
"""The size of the key from which tokens are derived. In scrypt's output it follows the hash, and it is never stored.

Each 32 bytes of that output are a separate HMAC with the password (RFC 8018, 5.2), so the stored hash does not reveal
the key.
"""

BCRYPT_COSTS: Final = range(4, 32)
BCRYPT_BYTES_MAX: Final = 72
"""The number of bytes of a password that bcrypt uses.

As in etcd, a longer password cannot be set, but one that etcd 3.4 accepted still works.
"""

_BCRYPT: Final = re.compile(r"\$2[aby]\$(0[4-9]|[12][0-9]|3[01])\$[./A-Za-z0-9]{21}[.Oeu][./A-Za-z0-9]{31}")
_NO_BCRYPT: Final = "the passwords of etcd need the package bcrypt: install totora with its extra `etcd`"

LOGINS_MAX: Final = 1_024
LOGIN_BYTES: Final = 4_096
"""A request that waits for a password hash counts once more towards `LOGINS_MAX` for each of this many bytes."""


class Passwords:
    """Computes one hash at a time, in a thread. A call that is cancelled while it waits computes none.

    bcrypt_cost: new passwords are hashed with bcrypt at this cost; None: with scrypt. Both kinds are checked.

    Raises ConfigurationError if that cost is invalid, or if it is given and bcrypt is not installed.
    """

    def __init__(self, bcrypt_cost: int | None = None) -> None:
        if bcrypt_cost is not None:
            if bcrypt_cost not in BCRYPT_COSTS:
                raise ConfigurationError(
                    f"the cost of bcrypt must be from {BCRYPT_COSTS[0]} to {BCRYPT_COSTS[-1]}, not {bcrypt_cost}"
                )
            if find_spec("bcrypt") is None:
                raise ConfigurationError(_NO_BCRYPT)
        self._bcrypt_cost = bcrypt_cost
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
        """Hash a password, and return the salt and the hash as text.

        An empty password gets a hash that nothing matches. Raises EtcdError if a password is too long for bcrypt.
        """
        secret = (password or secrets.token_hex()).encode(errors="surrogateescape")
        if self._bcrypt_cost is not None and len(secret) > BCRYPT_BYTES_MAX:
            raise EtcdError(Code.INVALID_ARGUMENT, f"a password has at most {BCRYPT_BYTES_MAX} bytes")
        return await self._in_thread(partial(self._new_hash, secret))

    async def check(self, password: str, stored: str | None) -> bytes | None:
        """Check a password against its stored hash, and return a key that only the right password gives.

        Returns None if the password is wrong or none is stored. Both cases compute a hash, so that the time does not
        reveal the names of users. Raises EtcdError if bcrypt is needed and not installed.
        """
        key = await self._in_thread(partial(self._key, password.encode(errors="surrogateescape"), stored))
        return key if password else None

    def _new_hash(self, password: bytes) -> str:
        if self._bcrypt_cost is None:
            return _scrypt(password, secrets.token_bytes(16))[0]
        with _needing_bcrypt():
            salt = bcrypt.gensalt(self._bcrypt_cost, b"2a")
        return _bcrypt(password, salt).decode()

    def _key(self, password: bytes, stored: str | None) -> bytes | None:
        if stored and stored.startswith("scrypt."):
            hashed, key = _scrypt(password, b64decode(stored.split(".")[1]))
            return key if hmac.compare_digest(hashed, stored) else None
        if not stored or not is_bcrypt(stored):
            self._new_hash(password)
            return None
        if not hmac.compare_digest(_bcrypt(password, stored.encode()), stored.encode()):
            return None
        # The key must stay secret, but all of bcrypt's output is stored. So the key is a second hash of the same cost,
        # with another salt.
        salt = hashlib.sha256(stored.encode()).hexdigest()[:21] + "."
        return _bcrypt(password, (stored[:7] + salt).encode())

    async def _in_thread[T](self, compute: Callable[[], T]) -> T:
        await self._hashing.acquire()
        # The thread continues after a cancellation, so only its end releases the lock.
        running = asyncio.get_running_loop().run_in_executor(None, compute)
        running.add_done_callback(lambda _: self._hashing.release())
        return await asyncio.shield(running)


def is_bcrypt(stored: str) -> bool:
    """Whether etcd can check a password with this hash."""
    return _BCRYPT.fullmatch(stored) is not None


@contextmanager
def _needing_bcrypt() -> Generator[None]:
    """Raise EtcdError if bcrypt is not installed. Only stores that share passwords with etcd need that package."""
    try:
        yield
    except ImportError:
        raise EtcdError(Code.FAILED_PRECONDITION, _NO_BCRYPT) from None


def _bcrypt(password: bytes, salt: bytes) -> bytes:
    with _needing_bcrypt():
        return bcrypt.hashpw(password[:BCRYPT_BYTES_MAX], salt)


def _scrypt(password: bytes, salt: bytes) -> tuple[str, bytes]:
    output = hashlib.scrypt(
        password,
        salt=salt,
        n=HASH_N,
        r=HASH_R,
        p=HASH_P,
        maxmem=1 << 26,
        dklen=HASH_BYTES + KEY_BYTES,
    )
    return f"scrypt.{b64encode(salt).decode()}.{b64encode(output[:HASH_BYTES]).decode()}", output[HASH_BYTES:]
