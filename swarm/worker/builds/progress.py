"""Turns BuildKit's progress and errors into text for the user."""

from __future__ import annotations

import base64
import json
import re
from collections.abc import Callable

from swarm import api
from swarm.api.v1 import buildkit_pb2 as messages

# A shorter value is no secret, and hiding it would garble words and exit codes.
_HIDDEN_LENGTH_MIN = 4
# These steps take no time, and say nothing about the Dockerfile.
_INTERNAL_STEPS = ("[internal] load build definition", "[internal] load .dockerignore")


class ArgumentHider:
    """Replaces the values of build arguments with their names in a builder's own messages."""

    def __init__(self, settings: api.BuildSettings, dockerfile: str) -> None:
        self._name_by_value = {
            form: name
            for name, value in settings.build_args.items()
            if value not in dockerfile
            # Builders print a value as it is, as a quoted string, or line by line.
            for form in (value, json.dumps(value, ensure_ascii=False)[1:-1], *value.splitlines())
            if len(form) >= _HIDDEN_LENGTH_MIN
        }

    def hide_values(self, text: str) -> str:
        if not self._name_by_value:
            return text
        longest_first = sorted(self._name_by_value, key=len, reverse=True)
        pattern = "|".join(map(re.escape, longest_first))
        return re.sub(pattern, lambda value: f"${self._name_by_value[value[0]]}", text)


class Progress:
    """Turns BuildKit's updates into text like that of `docker build --progress plain`."""

    def __init__(self, hide_values: Callable[[str], str] = str) -> None:
        # BuildKit expands the build arguments in a step's name.
        self._hide_values = hide_values
        self._header_by_digest: dict[str, tuple[int, str]] = {}
        self._finished: set[str] = set()
        self._current = ""
        self._is_mid_line = False

    def render(self, trace: str) -> str:
        """Return the text for one base64-encoded `moby.buildkit.trace` message."""
        status = messages.BuildkitStatus.FromString(base64.b64decode(trace))
        text = ""
        for step in status.steps:
            is_shown = step.HasField("started") and not step.name.startswith(_INTERNAL_STEPS)
            if is_shown and step.digest not in self._header_by_digest:
                name = self._hide_values(step.name)
                self._header_by_digest[step.digest] = (len(self._header_by_digest) + 1, name)
                text += self._switch_to(step.digest)
        for log in status.logs:
            text += self._write(log.step_digest, log.data.decode(errors="replace"))
        for step in status.steps:
            # If one step fails, BuildKit cancels the parallel steps. Don't show those as errors.
            is_over = step.HasField("completed") and not step.error.endswith("context canceled")
            header = self._header_by_digest.get(step.digest)
            if header and is_over and (step.error or step.digest not in self._finished):
                self._finished.add(step.digest)
                result = "ERROR" if step.error else "CACHED" if step.cached else "DONE"
                # Clients take the last header for that of the failed step.
                text += self._switch_to(step.digest) if step.error else ""
                text += f"{self._end_line()}#{header[0]} {result}\n"
        return text

    def _write(self, digest: str, output: str) -> str:
        if digest not in self._header_by_digest or not output:
            return ""
        text = self._switch_to(digest) + output
        self._is_mid_line = not text.endswith("\n")
        return text

    def _switch_to(self, digest: str) -> str:
        """Return the step's header, unless the previous output came from the same step."""
        if digest == self._current:
            return ""
        self._current = digest
        number, name = self._header_by_digest[digest]
        return f"{self._end_line()}#{number} {name}\n"

    def _end_line(self) -> str:
        was_mid_line, self._is_mid_line = self._is_mid_line, False
        return "\n" if was_mid_line else ""
