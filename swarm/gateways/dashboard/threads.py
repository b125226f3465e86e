"""Use the blocking client from the event loop."""

from __future__ import annotations

import asyncio
import threading
import time
from collections.abc import AsyncGenerator, Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import TypeVar

from swarm.client import Client
from swarm.model.docker.json_values import Json

Item = TypeVar("Item")
Question = Callable[[Client], Json]

# A shared answer is used for at least this long, and for ten times as long as it took to get.
_SHARED_S_MIN = 2.0
_SHARED_S_MAX = 60.0
_SHARED_FACTOR = 10


class SharedAnswers:
    """Lets a person's tabs share expensive answers, so that no visitor keeps all nodes busy.

    `client` must not be a tab's own, or a visitor could cancel each call before it is remembered.
    """

    def __init__(self, client: Client) -> None:
        self._client = client
        self._lock = threading.Lock()
        # Maps a question to its answer, and to the monotonic time at which that expires.
        self._answer_by_question: dict[Question, tuple[Json, float]] = {}

    def get_answer(self, question: Question) -> Json:
        """Return a recent answer, or else ask the managers. This blocks."""
        with self._lock:
            answer, expires_at = self._answer_by_question.get(question, ({}, 0.0))
            if (began := time.monotonic()) >= expires_at:
                answer, ended = question(self._client), time.monotonic()
                lasts_s = min(max(_SHARED_FACTOR * (ended - began), _SHARED_S_MIN), _SHARED_S_MAX)
                self._answer_by_question[question] = answer, ended + lasts_s
            return answer


async def call_in_thread(call: Callable[[], Item]) -> Item:
    """Run a call in a new thread, so that waiting for a leader can't use up asyncio's threads."""
    thread = ThreadPoolExecutor(1)
    try:
        return await asyncio.get_running_loop().run_in_executor(thread, call)
    finally:
        thread.shutdown(wait=False)


async def iterate_in_thread(items: Iterator[Item]) -> AsyncGenerator[Item]:
    """Yield the items of a blocking iterator, fetching each one only when it is asked for.

    To end a fetch that is blocked in a call to the managers, close the client.
    """
    loop, thread = asyncio.get_running_loop(), ThreadPoolExecutor(1)
    try:
        while (item := await loop.run_in_executor(thread, next, items, None)) is not None:
            yield item
    finally:
        thread.shutdown(wait=False)
