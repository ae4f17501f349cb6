"""Makes the README fit PyPI, where links into this folder lead nowhere: the package has these pages, too."""

import re
from pathlib import Path
from typing import Any

from hatchling.metadata.plugin.interface import MetadataHookInterface

_PICTURE = re.compile(r"^!\[.*\n\n", re.MULTILINE)
_LINK = re.compile(r"\[([^]]+)\]\((?!https?:)([^)#]*)[^)]*\)")
_BUNDLED = re.compile(r"(?:docs|config)/(.+\.(?!png$)\w+)")


def for_pypi(text: str) -> str:
    """Take out pictures, and put the command that prints a page in the place of a link to it.

    Any other relative link, such as one to a directory or a heading, leaves only its label.
    """

    def named(link: re.Match[str]) -> str:
        label, target = link.groups()
        bundled = _BUNDLED.fullmatch(target)
        if bundled is None:
            return label
        command = f"`gossipd files {bundled[1]}`"
        return command if label in (target, Path(target).name) else f"{label} ({command})"

    return _LINK.sub(named, _PICTURE.sub("", text))


class ReadmeHook(MetadataHookInterface):
    def update(self, metadata: dict[str, Any]) -> None:
        """Add the README to the package's metadata."""
        text = for_pypi((Path(self.root) / "README.md").read_text("utf-8"))
        metadata["readme"] = {"content-type": "text/markdown", "text": text}
