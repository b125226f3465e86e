"""A copy blames a full disk only if the disk is full."""

import pytest

from swarm.worker.volumes import sandbox

ATTRIBUTE = 'rsync_xal_set: lsetxattr("data/a","user.big") failed: No space left on device (28)'
WRITE = 'rsync: write failed on "data/a": No space left on device (28)'


@pytest.mark.parametrize(
    ("output", "is_full", "text"),
    [
        (ATTRIBUTE, False, "attribute user.big of data/a is too large"),
        (ATTRIBUTE, True, "too full"),
        (WRITE, False, "too full"),
    ],
)
def test_large_attribute_is_no_full_disk(tmp_path, monkeypatch, output, is_full, text):
    monkeypatch.setattr(sandbox, "is_disk_full", lambda _: is_full)
    assert text in str(sandbox.explain_no_space(tmp_path, output))
