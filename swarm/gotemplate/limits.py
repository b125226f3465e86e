"""The resource limits for rendering a template."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class Limits:
    """The maximum evaluation steps and generated characters for rendering one template."""

    steps: int
    characters: int
