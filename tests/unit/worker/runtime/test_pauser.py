"""A pause is tried again if the engine has only given up waiting."""

import pytest

from swarm.worker.runtime import pauser


@pytest.mark.parametrize(("first_error", "result"), [("unable to freeze", ""), ("gone", "gone")])
def test_only_a_freeze_that_timed_out_is_repeated(tmp_path, first_error, result):
    fails_once = f"mkdir {tmp_path}/tried 2>/dev/null || exit 0; echo {first_error} >&2; exit 1"
    assert pauser._pause(["sh", "-c", fails_once], "db") == result
