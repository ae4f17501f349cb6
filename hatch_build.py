"""The hooks of the package build: they choose its files, and make the README fit PyPI."""

import re
from pathlib import Path
from runpy import run_path
from tempfile import TemporaryDirectory
from typing import Any

from hatchling.builders.hooks.plugin.interface import BuildHookInterface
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


class FilesHook(BuildHookInterface):
    """Adds the files that `gossip/common/util/manifest.py` admits."""

    def initialize(self, version: str, build_data: dict[str, Any]) -> None:
        """Stage the files in a directory, because Hatch cannot give one source file two names."""
        self._staging = TemporaryDirectory()
        if version == "editable":  # it runs from the clone
            return
        manifest = run_path(str(Path(self.root, "gossip/common/util/manifest.py")))
        list_files = manifest["list_installed_files" if self.target_name == "wheel" else "list_project_files"]
        files = list_files()
        for warning in manifest["describe_omitted_modules"]():
            self.app.display_warning(warning)
        manifest["copy_files"](files, Path(self._staging.name))
        build_data["force_include"].update({str(Path(self._staging.name, name)): name for name in files})

    def finalize(self, version: str, build_data: dict[str, Any], artifact_path: str) -> None:
        """Delete the staged files."""
        self._staging.cleanup()
