"""Generated overrides give the project that the real Docker Compose makes of them."""

import json
import subprocess

import pytest

from swarm.client.operations.stacks.stacks import read_project
from swarm.compose.yaml_output import dump
from tests.support.differential.overrides import generate_project
from tests.support.needs import find_program, needs
from tests.support.sweeps import sample

pytestmark = needs("docker-compose")
ENVIRONMENT = {"SHELL_VALUE": "from-shell"}


def read_with_docker(*files):
    flags = [word for file in files for word in ("-f", file)]
    command = [find_program("docker-compose"), "-p", "shop", *flags, "config", "--format", "json"]
    done = subprocess.run(command, env=ENVIRONMENT, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    return json.loads(done.stdout, object_hook=normalise)


def normalise(values):
    """Drop the empty `volume` that only a short form gets, and ignore the order of ports."""
    values.get("ports", []).sort(key=str)
    return {key: value for key, value in values.items() if (key, value) != ("volume", {})}


@pytest.mark.parametrize("seed", sample(range(100)))
def test_merged_project_is_like_docker_compose(seed, tmp_path):
    for name, text in generate_project(seed).items():
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).write_text(text)
    files = [str(tmp_path / name) for name in ("compose.yaml", "prod.yaml", "last.yaml")]
    # Docker reads our result too, so that both projects have its spelling and its defaults.
    ours = tmp_path / "elsewhere/merged.yaml"
    ours.parent.mkdir()
    ours.write_text(dump(read_project(files, ENVIRONMENT, name="shop").tree))
    assert read_with_docker(ours) == read_with_docker(*files)
