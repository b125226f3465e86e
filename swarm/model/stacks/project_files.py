"""The names and labels with which a Compose project's files are kept in the cluster.

A path that is sent becomes secrets of its stack, and an image for the rest of its files. A path
that containers write to is a volume. That volume "follows" the project if the path is sent too.
See docs/design/deployments.md.
"""

from __future__ import annotations

import posixpath
import re
from collections.abc import Iterable, Iterator, Mapping

from swarm import api
from swarm.model.messages import copy_with
from swarm.model.volumes import clean_path, is_inside, is_named_volume

# On a secret or a volume, this label holds the path in the project, such as "./data".
PATH_LABEL = "swarm.path"
# A service has this label for each sent file or folder. The key ends with the mount's target.
SENT_LABEL_PREFIX = f"{PATH_LABEL}."
# This label names the parts of a read-only folder that other checkouts may lack, one in each line.
# The key ends with the mount's target.
UNTRACKED_LABEL_PREFIX = f"{PATH_LABEL}-untracked."
# This label marks a volume that `--import` has filled. It holds a stamp of the files.
IMPORTED_LABEL = "swarm.path-imported"
# This label marks an import's container, and its volumes' definitions until it is complete.
IMPORTING_LABEL = "swarm.path-importing"
# This label marks a volume that gets its path's files, whenever the project has any.
FOLLOWS_LABEL = "swarm.path-follows"
# This label marks a volume that a user or a restore has filled, and that a path found by its name.
ADOPTED_LABEL = "swarm.path-adopted"
# A node doesn't show the files that are sent to /.swarm/TARGET. It copies them into the volume that
# the container has at TARGET.
COPY_FOLDER = "/.swarm"
# In this folder of the volume, the node records what it has copied.
RECORD_FOLDER = ".swarm"

# Such a name has at most 64 characters. The suffix of a version may replace the hash's end.
_STACK_LENGTH_MAX, _HASH_LENGTH = 44, 14
_SECRET_NAME = re.compile(r".+_file-[0-9a-f]{8,14}(?:_v([0-9]+))?")
# Only a tag can hold every name of a stack, such as "example.com" or "Shop".
_FILES_NAME = re.compile(r"swarm/files:([\w.-]+)-[0-9a-f]+")
_FILES_IMAGE = re.compile(_FILES_NAME.pattern + "@sha256:[0-9a-f]{64}")


def sent_file_name(stack: str, path: str) -> str:
    """Return the name of the secret that holds a file, given the file's path in the project."""
    return f"{stack[:_STACK_LENGTH_MAX]}_file-{hash_path(stack, path)}"


def files_image_name(stack: str, path: str) -> str:
    """Return the name of the newest image of a file or folder, given its path in the project."""
    return f"swarm/files:{stack}-{hash_path('', path)}"


def stack_of_files_image(name: str) -> str:
    """Return the stack in a result of `files_image_name`, or "" for another name."""
    return found[1] if (found := _FILES_NAME.fullmatch(name)) else ""


def is_files_image(reference: str) -> bool:
    """Return True for a result of `files_image_name` that is pinned to an id."""
    return _FILES_IMAGE.fullmatch(reference) is not None


def list_files_images(container: api.ContainerSpec) -> list[str]:
    """Return the images of a container's sent paths, as NAME@ID."""
    return [mount.source for mount in container.mounts if mount.type == api.MOUNT_TYPE_IMAGE]


def is_path_volume(labels: Mapping[str, str]) -> bool:
    """Return True if a volume with these labels is for a project's path that wasn't imported."""
    return PATH_LABEL in labels and IMPORTED_LABEL not in labels


def name_file_suffix(path: str) -> str:
    """Return the end of the name of a volume that holds a single file of the project."""
    return f"-{hash_path('', path)}-file"


def has_path_volume(spec: api.ServiceSpec, name: str) -> bool:
    mounts = spec.task.container.mounts
    return any(one.source == name and is_path_volume(one.volume_labels) for one in mounts)


def map_copied_images(container: api.ContainerSpec) -> dict[str, api.Mount]:
    """Map the name of each volume that follows the project to the mount of its image."""
    images = {one.target: one for one in container.mounts if one.type == api.MOUNT_TYPE_IMAGE}
    return {
        mount.source: image
        for mount in filter(is_named_volume, container.mounts)
        if (image := images.get(COPY_FOLDER + clean_path(mount.target)))
        # Somebody may have put another volume in its place.
        if _is_image_of(image.source, mount.volume_labels.get(PATH_LABEL, ""))
    }


def adopt_copied_files(
    container: api.ContainerSpec, source: api.ContainerSpec, *, only: str = ""
) -> None:
    """Give a container the source's version of the files, in each volume that both follow.

    `only` limits this to the volume with that name.
    """
    newer = map_copied_images(source)
    for name, mount in map_copied_images(container).items():
        if only in ("", name) and (new := newer.get(name)):
            mount.source = new.source
            if (wanted := _list_copied(source, new)) != _list_copied(container, mount):
                for old in [s for s in container.secrets if is_inside(s.file.name, mount.target)]:
                    container.secrets.remove(old)
                for secret in wanted:
                    secret.file.name = move_path(secret.file.name, "/", mount.target)
                container.secrets.extend(wanted)


def _list_copied(container: api.ContainerSpec, image: api.Mount) -> list[api.SecretReference]:
    """Return the secrets that belong to an image, with targets that start at the volume's top."""
    found = [copy_with(one) for one in container.secrets if is_inside(one.file.name, image.target)]
    for secret in found:
        secret.file.name = move_path(secret.file.name, image.target, "/")
    return found


def _is_image_of(reference: str, path: str) -> bool:
    return reference.partition("@")[0].endswith(f"-{hash_path('', path)}")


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


def list_untracked_parts(specs: Iterable[api.ServiceSpec], path: str) -> list[str]:
    """Return the names in the services' read-only folder that other checkouts may lack."""
    texts = (
        spec.annotations.labels.get(UNTRACKED_LABEL_PREFIX + target, "")
        for spec in specs
        for target, sent in map_sent_targets(spec).items()
        if sent == path
    )
    return [*dict.fromkeys(name for text in texts for name in text.splitlines())]


def list_sent_paths(specs: Iterable[api.ServiceSpec]) -> set[str]:
    """Return the paths in the project whose files these services get."""
    return {path for spec in specs for path in map_sent_targets(spec).values()}


def map_sent_images(spec: api.ServiceSpec) -> dict[str, str]:
    """Map the path in the project of each file or folder that has an image to that image."""
    images, paths = list_files_images(spec.task.container), map_sent_targets(spec).values()
    return {path: image for image in images for path in paths if _is_image_of(image, path)}


def list_sent_files(spec: api.ServiceSpec) -> Iterator[tuple[str, api.SecretReference]]:
    """Yield the path in the project and the reference of each file that a service was sent."""
    path_by_target = map_sent_targets(spec)
    for secret in spec.task.container.secrets:
        above = [target for target in path_by_target if is_inside(secret.file.name, target)]
        if above and sent_file_version(secret.secret_name):
            target = max(above, key=len)
            yield move_path(secret.file.name, target, path_by_target[target]), secret


def list_edited_paths(old: api.ServiceSpec, new: api.ServiceSpec) -> list[str]:
    """Return the project's paths of which two stored specs have different versions."""

    def describe(spec: api.ServiceSpec, path: str) -> set[str]:
        files = (one.secret_name for name, one in list_sent_files(spec) if is_inside(name, path))
        return {*files, map_sent_images(spec).get(path, "")}

    paths = sorted(list_sent_paths([new]))
    return [path for path in paths if describe(old, path) != describe(new, path)]


def move_path(path: str, old_folder: str, new_folder: str) -> str:
    """Return the path that a file has if the folder that contains it gets another path."""
    if path == old_folder:
        return new_folder
    return posixpath.join(new_folder, path.removeprefix(old_folder).lstrip("/"))
