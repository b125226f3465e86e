"""The exception that template parsing and rendering raise."""

from __future__ import annotations


class TemplateError(Exception):
    """A template can't be parsed or rendered. The message matches Go's."""


class RenderAbortedError(TemplateError):
    """A function failed or a limit was reached. The template may work with other data or limits."""
