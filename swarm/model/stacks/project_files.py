"""The names and labels with which a Compose project's files are kept in the cluster.

A file that is sent is a secret of its stack. A path whose data is stored is a volume.
See docs/design/deployments.md.
"""

from __future__ import annotations

import posixpath
import re
from collections.abc import Iterator

from swarm import api
from swarm.model.volumes import is_inside

# On a secret or a volume, this label holds the path in the project, such as "./data".
PATH_LABEL = "swarm.path"
# A service has this label for each sent file or folder. The key ends with the mount's target.
SENT_LABEL_PREFIX = f"{PATH_LABEL}."
# This label marks a volume that `--import` has filled. It holds a stamp of the files.
IMPORTED_LABEL = "swarm.path-imported"
# This label marks an import's container, and its volumes' definitions until it is complete.
IMPORTING_LABEL = "swarm.path-importing"

# Such a name has at most 64 characters. The suffix of a version may replace the hash's end.
_STACK_LENGTH_MAX, _HASH_LENGTH = 44, 14
_SECRET_NAME = re.compile(r".+_file-[0-9a-f]{8,14}(?:_v([0-9]+))?")


def sent_file_name(stack: str, path: str) -> str:
    """Return the name of the secret that holds a file, given the file's path in the project."""
    return f"{stack[:_STACK_LENGTH_MAX]}_file-{hash_path(stack, path)}"


def hash_path(stack: str, path: str) -> str:
    import hashlib  # This loads OpenSSL, which most commands don't need.

    return hashlib.sha256(f"{stack}\0{path}".encode()).hexdigest()[:_HASH_LENGTH]


def sent_file_version(secret_name: str) -> int:
    """Return the version of the sent file that a secret holds, from 1, or 0 for other secrets."""
    found = _SECRET_NAME.fullmatch(secret_name)
    return int(found[1] or 1) if found else 0


def map_sent_targets(spec: api.ServiceSpec) -> dict[str, str]:
    """Map the target of each sent file or folder to its path in the project."""
    return {
        key.removeprefix(SENT_LABEL_PREFIX): path
        for key, path in spec.annotations.labels.items()
        if key.startswith(SENT_LABEL_PREFIX)
    }


def list_sent_files(spec: api.ServiceSpec) -> Iterator[tuple[str, api.SecretReference]]:
    """Yield the path in the project and the reference of each file that a service was sent."""
    path_by_target = map_sent_targets(spec)
    for secret in spec.task.container.secrets:
        above = [target for target in path_by_target if is_inside(secret.file.name, target)]
        if above and sent_file_version(secret.secret_name):
            target = max(above, key=len)
            yield move_path(secret.file.name, target, path_by_target[target]), secret


def move_path(path: str, old_folder: str, new_folder: str) -> str:
    """Return the path that a file has if the folder that contains it gets another path."""
    if path == old_folder:
        return new_folder
    return posixpath.join(new_folder, path.removeprefix(old_folder).lstrip("/"))
