"""The commands and files of `docs/guide/deployment.md`, for the tests that follow it."""

import re
from textwrap import dedent
from typing import Final

from tests.machinery.pages import ROOT, block, guide

PAGE: Final = guide("deployment")
NEXT_PAGE: Final = guide("running-a-site")
REFERENCE: Final = (ROOT / "docs/reference/deployment.md").read_text()
DEPLOY: Final = ROOT / "deploy"

COMMANDS: Final = [
    line
    for text in re.findall(r"^ *```(?:sh|bash|console)\n(.*?)^ *```$", PAGE, re.MULTILINE | re.DOTALL)
    for line in dedent(text).splitlines()
]
"""All that the reader types, in its order."""

FOR_SQLALCHEMY: Final = block(PAGE, "ini", "TOTORA_NODES=")
FOR_ALL: Final = FOR_SQLALCHEMY.partition("\n\n")[0] + "\n"
FOR_DJANGO: Final = FOR_ALL + block(PAGE, "ini", "totora.django")
"""The file `environment`."""


def unit_command() -> str:
    """What systemd executes for `web.service`, as a command of a shell whose variables override those of the unit."""
    unit = (DEPLOY / "web.service").read_text()
    defaults = re.findall(r'^Environment="?(JOIN|PROBE)=([^"\n]*)', unit, re.MULTILINE)
    (command,) = re.findall(r"ExecStart=((?:.*\\\n)*.*)", unit)
    for name, value in defaults:
        command = command.replace(f"${name}", f"${{{name}-{value}}}")
    return command
