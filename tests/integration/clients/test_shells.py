"""Tab completion and rewritten heredocs in shells that a minimal Debian lacks."""

import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import grpc
import pytest

from swarm import api
from swarm.api.v1.control_pb2_grpc import ControlServicer, add_ControlServicer_to_server
from tests.support.images.heredocs import HEREDOCS, run_heredoc
from tests.support.needs import needs

SWARMCTL = Path(sys.executable).with_name("swarmctl")


class Manager(ControlServicer):
    def ListServices(self, request, context):
        response = api.ListServicesResponse()
        response.services.add().spec.annotations.name = "web"
        return response


def run(*words: str) -> list[str]:
    done = subprocess.run(words, capture_output=True, text=True)
    assert (done.returncode, done.stderr) == (0, "")
    return done.stdout.split()


@needs("fish")
def test_fish(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PATH", str(SWARMCTL.parent), prepend=":")
    monkeypatch.setenv("SWARM_HOST", f"unix://{tmp_path}/socket")
    server = grpc.server(ThreadPoolExecutor(1))
    add_ControlServicer_to_server(Manager(), server)
    server.add_insecure_port(f"unix://{tmp_path}/socket")
    server.start()
    script = 'swarmctl completion fish | source; complete -C "swarmctl service ps w"'
    try:
        assert run("fish", "--no-config", "-c", script) == ["web"]
    finally:
        server.stop(0).wait()


@needs("zsh")
def test_zsh_accepts_the_script() -> None:
    load = f'autoload -U compinit; compinit -u -D; eval "$({SWARMCTL} completion zsh)"'
    assert run("zsh", "-f", "-c", f"{load}; echo $_comps[swarmctl]") == ["_swarmctl_completion"]


@needs("busybox")
@pytest.mark.parametrize(("written", "output"), HEREDOCS)
def test_heredoc_runs_in_busybox(written: str, output: str) -> None:
    assert run_heredoc(["busybox", "sh"], written) == output
