"""The exception that template parsing and rendering raise."""

from __future__ import annotations


class TemplateError(Exception):
    """A template can't be parsed or rendered. The message matches Go's."""
