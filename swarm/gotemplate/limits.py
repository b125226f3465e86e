"""The resource limits for rendering a template."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class Limits:
    """Limits on the number of steps and characters used to render one template."""

    steps: int
    characters: int
