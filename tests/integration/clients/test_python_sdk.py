"""Runs the examples in docs/reference/python.md against a real cluster."""

import re
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.loopback.cluster import Cluster
from tests.support.paths import ROOT

PAGE = ROOT / "docs" / "reference" / "python.md"
# An import of click fails after this line.
WITHOUT_CLICK = "import sys; sys.modules['click'] = None\n"


def blocks(language: str) -> list[str]:
    return re.findall(rf"^```{language}\n(.*?)^```$", PAGE.read_text(), re.MULTILINE | re.DOTALL)


@pytest.mark.parametrize("number", range(len(blocks("python"))))
def test_sdk_example_prints_the_documented_output(
    cluster: Cluster, tmp_path: Path, number: int
) -> None:
    (tmp_path / "compose.yaml").write_text(blocks("yaml")[0])
    command = [sys.executable, "-c", WITHOUT_CLICK + blocks("python")[number]]
    output = subprocess.check_output(
        command, cwd=tmp_path, env=cluster.environment(), text=True, timeout=90
    )
    assert output == blocks("text")[number]
