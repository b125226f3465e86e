"""Measure throughput with clients that send each request as soon as the last is answered."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Awaitable, Callable

# Sends one request, given the client's index and the request's sequence number.
Act = Callable[[int, int], Awaitable[None]]


async def closed_loop(clients: int, seconds: float, act: Act) -> tuple[list[float], float]:
    """Run the clients for `seconds`. Return all latencies and the elapsed time, in seconds."""
    latencies: list[float] = []
    started = time.perf_counter()
    end = started + seconds

    async def client(number: int) -> None:
        count = 0
        while (begun := time.perf_counter()) < end:
            await act(number, count)
            latencies.append(time.perf_counter() - begun)
            count += 1

    await asyncio.gather(*(client(number) for number in range(clients)))
    return latencies, time.perf_counter() - started
