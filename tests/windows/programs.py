"""The programs that the tests for Windows share."""

import sys

from support import long_timeouts
from tests.machinery.pages import ROOT, block

README = (ROOT / "README.md").read_text("utf-8")
SHOP = block(README, "python", "# shop.py")
TOTORA = (sys.executable, long_timeouts.__file__, "totora")


def listed(nodes):
    return ",".join(f"{id}={host}:{port}" for id, (host, port) in nodes.items())
