"""Generate swarm/api/v1 from protos/. With --check, only say which files are out of date."""

import os
import re
import subprocess
import sys
import tempfile
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
GENERATED = Path("swarm/api/v1")


def main() -> int:
    with tempfile.TemporaryDirectory() as folder:
        protos = sorted(Path("protos").rglob("*.proto"))
        run_protoc(protos, folder, "python", "mypy")
        with_services = [one for one in protos if re.search(r"(?m)^service ", one.read_text())]
        run_protoc(with_services, folder, "grpc_python", "mypy_grpc")
        fresh, committed = read_generated(Path(folder) / GENERATED), read_generated(GENERATED)
    stale = sorted(one for one in fresh | committed if fresh.get(one) != committed.get(one))
    if "--check" in sys.argv:
        for name in stale:
            print(f"{GENERATED / name} is not what protos/ generates: run `make protos`")
        return 1 if stale else 0
    for name in stale:
        if name in fresh:
            (GENERATED / name).write_bytes(fresh[name])
        else:
            (GENERATED / name).unlink()
    return 0


def run_protoc(protos: list[Path], folder: str, *plugins: str) -> None:
    outputs = [f"--{plugin}_out={folder}" for plugin in plugins]
    command = [sys.executable, "-m", "grpc_tools.protoc", "-Iprotos", *outputs, *protos]
    # protoc looks for the mypy plugins on the PATH.
    path = os.pathsep.join([str(Path(sys.executable).parent), os.environ.get("PATH", "")])
    done = subprocess.run(command, env=os.environ | {"PATH": path}, capture_output=True, text=True)
    if done.returncode:
        sys.exit(done.stderr)


def read_generated(folder: Path) -> dict[str, bytes]:
    return {path.name: path.read_bytes() for path in folder.glob("*_pb2*.py*")}


if __name__ == "__main__":
    os.chdir(ROOT)
    sys.exit(main())
