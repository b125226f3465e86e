"""Convert secrets and configs to Docker's JSON format."""

from swarm import api
from swarm.model.docker.codec import to_json
from swarm.model.docker.json_values import Json, meta_to_json


def secret_to_json(secret: api.Secret) -> Json:
    """Return Docker's Secret object, which never includes the secret's data."""
    spec = to_json(secret.spec)
    spec.pop("Data", None)
    return {"ID": secret.id, **meta_to_json(secret.meta), "Spec": spec}


def config_to_json(config: api.Config) -> Json:
    return {"ID": config.id, **meta_to_json(config.meta), "Spec": to_json(config.spec)}
