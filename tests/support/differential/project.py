"""The project that both sides run, the edits of it, and random sequences of steps."""

from __future__ import annotations

import json
import random
import shutil
from collections import Counter
from pathlib import Path

from swarm.worker.runtime.builtin_images.archive import Entry, write_archive
from tests.support.docker.registry import skopeo

SERVICES = ("db", "web", "worker")
# Maps each file of the project to its path in `web`.
TARGET_BY_FILE = {
    "app.conf": "/etc/app.conf",
    "conf/site": "/conf/site",
    "site/index": "/site/index",
    "password": "/run/secrets/password",
    "note": "/note",
}
# The image's /look prints what a container sees. It leaves its argument in the volumes.
_LOOK = f"""#!/bin/sh
echo "started=$(cut -d' ' -f22 /proc/1/stat)"
echo "hostname=$(hostname)"
echo "image=$(cat /version)"
echo "settings=$LEVEL $(tr '\\0' ' ' </proc/1/cmdline)"
echo "files=$(cat {" ".join(TARGET_BY_FILE.values())} 2>/dev/null)"
echo "anonymous=$(cat /anonymous/mark 2>/dev/null)"
echo "volumes=$(cat /data/mark /site/mark 2>/dev/null)"
for folder in ${{1:+/anonymous /data /site}}; do [ ! -d $folder ] || printf "$1" >$folder/mark; done
"""
_SERVE = "#!/bin/sh\ntrap 'exit 0' TERM; trap 'exit 1' USR1; sleep 9999 & wait\n"
_PROGRAMS = ("sh", "cat", "cut", "hostname", "kill", "printf", "sleep", "tr")
_NO_PAUSES = {
    "update_config": {"monitor": "1ms"},
    "restart_policy": {"condition": "any", "delay": "1ms"},
}

# A step is an edit, a crash, a push to the registry, or the words after `compose`.
_EDITS = (
    *(f"edit {name}" for name in TARGET_BY_FILE),
    *(f"edit {service} {key}" for service in SERVICES for key in ("environment", "command")),
    *("edit worker scale", "edit worker presence", "push", "push"),
)
# In these commands, {} stands for a service or for none.
_COMMANDS = (
    *["up -d {}"] * 6,
    *["restart {}", "stop {}", "start {}", "pull {}"] * 2,
    *("up -d --force-recreate {}", "up -d --no-recreate {}", "up -d --no-deps {}", "up -d -V {}"),
    *("up -d --remove-orphans {}", "restart --no-deps db", "kill {}", "rm -f {}", "rm -fsv {}"),
    *("down {}", "down -v {}", "down --remove-orphans", "crash db", "crash web"),
    *("run --rm -T web /look", "run --rm -T --no-deps web /look", "up -d --pull always {}"),
)


def generate_steps(seed: int, count: int) -> list[str]:
    draw = random.Random(seed)
    steps = ["up -d"]
    for _ in range(count):
        line = draw.choice(_EDITS if draw.random() < 0.35 else _COMMANDS)
        # Docker Compose refuses the name of an orphan.
        names = SERVICES[:-1] if steps.count("edit worker presence") % 2 else SERVICES
        steps.append(line.format(draw.choice(["", "", *names])).strip())
    return steps


class Project:
    """Writes the same project into each of `folders`, and pushes its image as `image`."""

    def __init__(self, folders: list[Path], image: str) -> None:
        self._folders, self._image = folders, image
        # Counts the edits of each file and setting, and the pushes.
        self._edits = Counter[str]()
        for name in TARGET_BY_FILE:
            self.edit(name)
        self.push()

    def edit(self, subject: str) -> None:
        """Change a file, or a setting such as "web command"."""
        self._edits[subject] += 1
        texts = {"compose.yaml": json.dumps(self._describe())}
        if subject in TARGET_BY_FILE:
            texts[subject] = f"{subject}:{self._edits[subject]} "
        for folder in self._folders:
            for name, text in texts.items():
                (folder / name).parent.mkdir(parents=True, exist_ok=True)
                (folder / name).write_text(text)

    def push(self) -> None:
        """Move the image's tag to a new version."""
        self._edits["image"] += 1
        entries = [
            Entry("bin"),
            Entry("bin/busybox", Path(shutil.which("busybox") or "busybox").read_bytes()),
            *(Entry(f"bin/{name}", link="busybox") for name in _PROGRAMS),
            Entry("look", _LOOK.encode()),
            Entry("serve", _SERVE.encode()),
            Entry("version", str(self._edits["image"]).encode()),
        ]
        archive = self._folders[0].parent / "image.tar"
        write_archive(archive, "app:latest", entries, {"Volumes": {"/anonymous": {}}})
        source, target = f"docker-archive:{archive}", f"docker://{self._image}"
        skopeo("copy", "--dest-tls-verify=false", source, target).check_returncode()

    def _describe(self) -> dict[str, object]:
        keys_by_service: dict[str, dict[str, object]] = {
            "db": {"volumes": ["data:/data"]},
            "web": {
                "depends_on": {"db": {"condition": "service_started", "restart": True}},
                "volumes": ["./app.conf:/etc/app.conf:ro", "./conf:/conf:ro", "./site:/site"],
                "secrets": ["password"],
                "configs": ["note"],
            },
            "worker": {"depends_on": ["db"], "scale": 1 + self._edits["worker scale"] % 2},
        }
        if self._edits["worker presence"] % 2:
            del keys_by_service["worker"]
        for name, keys in keys_by_service.items():
            keys |= {"image": self._image, "restart": "unless-stopped", "network_mode": "none"}
            keys["deploy"] = _NO_PAUSES
            keys["environment"] = {"LEVEL": str(self._edits[f"{name} environment"])}
            keys["command"] = ["/serve", str(self._edits[f"{name} command"])]
        return {
            "name": "shop",
            "services": keys_by_service,
            "volumes": {"data": {}},
            "secrets": {"password": {"file": "password"}},
            "configs": {"note": {"file": "note"}},
        }
