"""Runs the example in docs/how-to/use-from-python.md against a real cluster."""

import re
import subprocess
import sys

from tests.support.cluster import Cluster
from tests.support.paths import ROOT

PAGE = ROOT / "docs" / "how-to" / "use-from-python.md"


def test_sdk_example_prints_the_documented_output(cluster: Cluster) -> None:
    blocks = dict(re.findall(r"^```(\w+)\n(.*?)^```$", PAGE.read_text(), re.MULTILINE | re.DOTALL))
    command = [sys.executable, "-c", blocks["python"]]
    output = subprocess.check_output(command, env=cluster.environment(), text=True, timeout=60)
    assert output == blocks["text"]
