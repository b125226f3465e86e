"""The paths of secrets and configs inside a container (source: moby container_unix.go)."""

import posixpath

from swarm import api

SECRETS_FOLDER = "/run/secrets"
# As in Docker, only these bits of a file's mode have an effect.
FILE_PERMISSIONS = 0o777
CONFIGS_FOLDER = "/"


def target_path(reference: api.SecretReference | api.ConfigReference) -> str:
    """Return the absolute path at which a container sees the secret or config."""
    folder = SECRETS_FOLDER if isinstance(reference, api.SecretReference) else CONFIGS_FOLDER
    path = posixpath.normpath(posixpath.join(folder, reference.file.name))
    return "/" + path.lstrip("/")
