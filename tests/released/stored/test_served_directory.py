"""Tests the directory that `totora serve --etcd` of each release has written."""

import json

import pytest

from tests.cli.shell import totora
from tests.released.release import HERE, data, since
from tests.released.servers import EVERY_KEY, Servers, b64

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("hold", ["0", "1"], ids=["upgraded", "held"])
@pytest.mark.parametrize("release", since("23565f5"))
def test_served_directory_is_intact(release, hold, tmp_path, monkeypatch):
    monkeypatch.setenv("TOTORA_HOLD", hold)
    data(tmp_path, release, "served")
    (tmp_path / "served").rename(tmp_path / "1")
    with Servers(tmp_path, 1) as servers:
        for _ in range(2):  # The second start reads what this release has written.
            servers.start(1)
            servers.wait()
            assert json.loads((HERE / release / "served.json").read_text()) == {
                "range": servers.call("kv/range", **EVERY_KEY),
                "range at revision 60": servers.call("kv/range", revision=60, **EVERY_KEY),
                "leases": servers.call("lease/leases"),
                "user": servers.call("auth/user/get", name="app"),
                "role": servers.call("auth/role/get", role="reader"),
                "totora kv": [
                    totora("kv", "get", key, "--nodes", servers.nodes).out for key in ("before", "after")
                ],
            }
        servers.enable_users()
        token = servers.call("auth/authenticate", name="app", password="example")["token"]
        assert servers.call("kv/range", key=b64("k/0"), token=token)["count"] == "1"
