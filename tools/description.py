"""A hook of the build that turns the README into the description of the package, and adds the project's links.

A package index cannot resolve links into the repository. With the setting `url` in pyproject.toml, they become full
addresses. Without it, the description gives the path of each page, which readers find in the source archive.
"""

import re
from pathlib import Path
from typing import Any

from hatchling.metadata.plugin.interface import MetadataHookInterface

LOCAL_IMAGE = re.compile(r"!\[([^\]]*)\]\((?!https://)([^)]+)\)(\n*)")
LOCAL_LINK = re.compile(r"\[([^\[\]]+)\]\(([\w./-]+)(#[\w-]+)?\)")
REPOSITORY = re.compile(r"https://[\w.:-]+(/[\w.~-]+)+")
NOTE = "\nThe paths on this page name files in the source archive, whose folder `docs` has the manual.\n"


class Description(MetadataHookInterface):
    def update(self, metadata: dict[str, Any]) -> None:
        readme = Path(self.root, "README.md").read_text("utf-8")
        if url := self._repository():
            # The links lead to the release's tag, so that they still work after a page has moved.
            pages, images = (f"{url}/{view}/v{metadata['version']}" for view in ("blob", "raw"))
            text = LOCAL_LINK.sub(rf"[\1]({pages}/\2\3)", LOCAL_IMAGE.sub(rf"![\1]({images}/\2)\3", readme))
            metadata["urls"] = {
                "Source": url,
                "Documentation": f"{pages}/README.md#documentation",
                "Changelog": f"{pages}/CHANGELOG.md",
                "Issues": f"{url}/issues",
            }
        else:
            text = LOCAL_LINK.sub(r"\1 (`\2`)", LOCAL_IMAGE.sub("", readme)) + NOTE
            metadata["urls"] = {}
        metadata["readme"] = {"content-type": "text/markdown", "text": text}

    def _repository(self) -> str:
        """Return the address of the repository's web page, or "" if the project has none."""
        url: str = self.config["url"].removesuffix("/").removesuffix(".git")
        if url and not REPOSITORY.fullmatch(url):
            raise ValueError(f"url in pyproject.toml is {url!r}, but must be like https://HOST/OWNER/totora")
        return url
