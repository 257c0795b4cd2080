"""A hook of the build that turns the README into the description of the package.

A package index cannot resolve links into the repository, and the manual has no public address. So the description
gives the path of each page, which readers find in the source archive.
"""

import re
from pathlib import Path
from typing import Any

from hatchling.metadata.plugin.interface import MetadataHookInterface

LOCAL_IMAGE = re.compile(r"!\[[^\]]*\]\((?!https://)[^)]+\)\n*")
LOCAL_LINK = re.compile(r"\[([^\[\]]+)\]\(([\w./-]+)(?:#[\w-]+)?\)")
NOTE = "\nThe paths on this page name files in the source archive, whose folder `docs` has the manual.\n"


class Description(MetadataHookInterface):
    def update(self, metadata: dict[str, Any]) -> None:
        readme = Path(self.root, "README.md").read_text("utf-8")
        text = LOCAL_LINK.sub(r"\1 (`\2`)", LOCAL_IMAGE.sub("", readme))
        metadata["readme"] = {"content-type": "text/markdown", "text": text + NOTE}
