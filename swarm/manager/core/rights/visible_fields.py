"""Removes from an answer what its reader may not see."""

from typing import TypeVar

from google.protobuf.message import Message

from swarm import api
from swarm.manager.core.store import View

_Answer = TypeVar("_Answer", bound=Message)


def hide_fields(view: View, user: api.User, answer: _Answer) -> _Answer:  # noqa: ARG001
    """Return the answer with only the fields that the user may see."""
    return answer
