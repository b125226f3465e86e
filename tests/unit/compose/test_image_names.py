"""Each build of a stack has an image name of its own."""

import pytest

from swarm.client import SwarmError
from swarm.client.operations.stacks.stacks import load_stack


def test_builds_that_differ_only_in_case_are_refused(tmp_path):
    file = tmp_path / "compose.yaml"
    file.write_text("services:\n  web: {build: a}\n  Web: {build: b}\n")
    with pytest.raises(SwarmError, match=":3: The services web and Web would both build"):
        load_stack("shop", str(file))
