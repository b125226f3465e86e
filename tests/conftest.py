"""Settings for all tests.

Property tests draw the same examples in every run. They have no deadlines, so a busy machine can't
fail them.
"""

from __future__ import annotations

import gc
import os
import signal
import sys
from collections.abc import Generator

import pytest
from hypothesis import HealthCheck, settings
from hypothesis.internal.conjecture import providers

# A failed assertion in a helper shows its values too.
pytest.register_assert_rewrite("tests.support")
pytest_plugins = [
    "tests.support.plugin",
    "tests.support.fixtures",
    "tests.support.networks.fixtures",
]

settings.register_profile(
    "swarm",
    derandomize=True,
    database=None,
    deadline=None,
    suppress_health_check=[HealthCheck.too_slow],
)
settings.load_profile("swarm")
# Hypothesis draws some examples from the constants of all imported modules. The examples would then
# depend on the tests that ran earlier, and parsing those modules takes several seconds.
providers._get_local_constants = lambda: providers._local_constants

# A shell's background jobs ignore SIGINT and their children inherit this, but tests need to
# interrupt their children.
if signal.getsignal(signal.SIGINT) is signal.SIG_IGN:
    signal.signal(signal.SIGINT, signal.default_int_handler)
# nohup does the same with SIGHUP. Children don't inherit a handler, so they can be hung up again.
if signal.getsignal(signal.SIGHUP) is signal.SIG_IGN:
    signal.signal(signal.SIGHUP, lambda *_: None)

# The tests start about a thousand Python processes. Without cached bytecode, each would compile the
# whole package again.
os.environ.pop("PYTHONDONTWRITEBYTECODE", None)
# All nodes of the tests share one disk, so their btrfs pools must stay small.
os.environ.setdefault("SWARMD_POOL_FREE_BYTES", str(256 << 20))
sys.dont_write_bytecode = False


@pytest.hookimpl(wrapper=True)
def pytest_collection() -> Generator[None, object, object]:
    """Exclude the imported modules and collected tests from garbage collections.

    Otherwise each full collection takes 0.2 s, and the simulator runs one for every seed.
    """
    gc.disable()
    try:
        return (yield)
    finally:
        gc.collect()
        gc.freeze()
        gc.enable()
