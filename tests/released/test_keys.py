"""A client of the last release retries calls with idempotency keys that the current package has executed."""

import json

import pytest

from support.ports import free_addresses
from tests.released.release import LIVE, python
from tests.released.stored.keyed_shop import PROGRAM

pytestmark = [pytest.mark.slow, pytest.mark.parametrize("release", LIVE)]


def test_retry_of_a_released_client_matches(package, tmp_path):
    (tmp_path / "shop.py").write_text(PROGRAM)
    calls = "[*retries('new')]"
    expression = f"{calls}, as_release({str(package)!r}, {calls!r})"
    first, retried = json.loads(python("shop.py", free_addresses(1)[1][1], "data", expression, cwd=tmp_path))
    assert retried == first
    assert "reused" not in first
