"""Replace swarm/version.py with a constant in wheels and source archives, which have no .git."""

from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

from hatchling.builders.hooks.plugin.interface import BuildHookInterface


class VersionHook(BuildHookInterface):
    def initialize(self, version: str, build_data: dict[str, Any]) -> None:
        self._folder = TemporaryDirectory()
        # hatch's `version` is the kind of build. An editable one runs the checkout's own file.
        if version != "editable":
            constant = Path(self._folder.name, "version.py")
            constant.write_text(f'VERSION = "{self.metadata.version}"\n')
            build_data["force_include"][str(constant)] = "swarm/version.py"

    def finalize(self, *_: object) -> None:
        self._folder.cleanup()
