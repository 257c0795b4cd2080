"""The commands and files of the pages on deployment, for the tests that follow them."""

import re
from textwrap import dedent
from typing import Final

from tests.machinery.pages import ROOT, block, guide

PAGE: Final = guide("deployment")
NEXT_PAGE: Final = guide("running-a-site")
REFERENCE: Final = (ROOT / "docs/reference/deployment.md").read_text()
BACKUP: Final = guide("backup")
BACKUP_REFERENCE: Final = (ROOT / "docs/reference/backups.md").read_text()
ON_HOSTS: Final = BACKUP.partition("\n## With the deployment scripts\n")[2]
"""The steps of a restore and a recovery with the scripts. The page has the plain commands before them."""
DEPLOY: Final = ROOT / "deploy"


def shell_blocks(page: str) -> list[str]:
    found = re.findall(r"^ *```(?:sh|bash|console)\n(.*?)^ *```$", page, re.MULTILINE | re.DOTALL)
    return list(map(dedent, found))


def commands_of(text: str) -> list[str]:
    """Split a block into its commands. Indented lines and the end of a loop continue a command."""
    return re.split(r"\n(?! |done)", text.strip())


_REPLACEMENT: Final = block(guide("members"), "sh", "./replace.sh")
COMMANDS: Final = [line for text in (*shell_blocks(PAGE), _REPLACEMENT) for line in text.splitlines()]
"""All that the reader types to deploy, and then to replace a host, in its order."""

FOR_SQLALCHEMY: Final = block(PAGE, "ini", "TOTORA_NODES=")
FOR_ALL: Final = FOR_SQLALCHEMY.partition("\n\n")[0] + "\n"
FOR_DJANGO: Final = FOR_ALL + block(PAGE, "ini", "totora.django")
"""The file `environment`."""

DOCKER_PAGE: Final = guide("docker")
_WITH_IMAGE: Final = block(DOCKER_PAGE, "ini", "IMAGE=")
DOCKER_ENVIRONMENTS: Final = {
    "django": _WITH_IMAGE,
    "sqlalchemy": _WITH_IMAGE.partition("SERVICE=")[0] + block(DOCKER_PAGE, "ini", "DATABASE_URL="),
}


def unit_command() -> str:
    """What systemd executes for `web.service`, as a command of a shell whose variables override those of the unit."""
    unit = (DEPLOY / "web.service").read_text()
    defaults = re.findall(r'^Environment="?(JOIN|PROBE)=([^"\n]*)', unit, re.MULTILINE)
    (command,) = re.findall(r"ExecStart=((?:.*\\\n)*.*)", unit)
    for name, value in defaults:
        command = command.replace(f"${name}", f"${{{name}-{value}}}")
    return command
