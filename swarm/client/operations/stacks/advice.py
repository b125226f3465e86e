"""Remember a stack's advice, so that a deployment prints only what is new.

The stack's newest release stores it. So a colleague and a CI job share one memory.
"""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import suppress

from swarm import api
from swarm.client import Client, SwarmError
from swarm.model.limits import ADVICE_LENGTH_MAX, ADVICE_MAX
from swarm.model.text import blank_unprintable

_Key = tuple[str, int]


class AdviceMemory:
    """Collects the advice of one command. Until `load` is called, all advice counts as new."""

    def __init__(self, client: Client, stack: str) -> None:
        self._client, self._stack = client, stack
        self._stored: list[api.Advice] | None = None
        self._keeps_notes = False
        self._given: dict[_Key, api.Advice] = {}

    def load(self, *, keeps_notes: bool) -> None:
        """Read the stored advice. A command that reads no Compose file `keeps_notes` about it."""
        self._stored, self._keeps_notes = [], keeps_notes
        # A new stack has no release.
        with suppress(SwarmError):
            views = self._client.stacks.history(self._stack, brief=True)
            self._stored = [one for view in views for one in view.release.advice]

    def select_new(self, advice: Iterable[api.Advice]) -> list[api.Advice]:
        """Record this advice, and return the part that the user hasn't seen."""
        known = {*map(_key_of, self._stored or ()), *self._given}
        given = {_key_of(_fit(one)): one for one in advice}
        self._given |= {key: _fit(one) for key, one in given.items()}
        return [one for key, one in given.items() if key not in known]

    def save(self) -> None:
        """Replace the stored advice with the recorded advice, if `load` was called."""
        if self._stored is None:
            return
        kept = {_key_of(one): one for one in self._stored if one.place and self._keeps_notes}
        advice = list((kept | self._given).values())[:ADVICE_MAX]
        if advice != self._stored:
            # If this fails, the next deployment only repeats its advice.
            with suppress(SwarmError):
                self._client.stacks.record_advice(self._stack, advice)


def _fit(advice: api.Advice) -> api.Advice:
    """Return the advice as the managers would store it."""
    place, text = (
        blank_unprintable(one)[:ADVICE_LENGTH_MAX] for one in (advice.place, advice.text)
    )
    return api.Advice(place=place, text=text)


def _key_of(advice: api.Advice) -> _Key:
    # Each edit moves a file's lines, so only another affected line is news.
    return advice.text, advice.place.count(",")
