"""Secret and Config: Docker's SecretSpec and ConfigSpec, and references to them in services."""

from __future__ import annotations

import base64
import binascii

from swarm import api
from swarm.model import defaults
from swarm.model.docker.json_values import (
    ApiError,
    Json,
    get_int,
    get_map,
    get_object,
    get_text,
    map_to_json,
    meta_to_json,
    reject_keys,
)


def secret_to_json(secret: api.Secret) -> Json:
    """Without its data, whatever the message holds."""
    return _row_to_json(secret)


def config_to_json(config: api.Config) -> Json:
    shown = _row_to_json(config)
    shown["Spec"]["Data"] = base64.b64encode(config.spec.data).decode()
    return shown


def _row_to_json(row: api.Secret | api.Config) -> Json:
    spec: Json = {
        "Name": row.spec.annotations.name,
        "Labels": map_to_json(row.spec.annotations.labels),
    }
    if row.spec.template_driver:
        spec["Templating"] = {"Name": row.spec.template_driver}
    return {"ID": row.id} | meta_to_json(row.meta) | {"Spec": spec}


def secret_spec_from_json(source: Json) -> api.SecretSpec:
    """Raises ApiError."""
    reject_keys(source, ("Driver",))
    return api.SecretSpec(
        annotations=_annotations(source), data=_data(source), template_driver=_templating(source)
    )


def config_spec_from_json(source: Json) -> api.ConfigSpec:
    """Raises ApiError."""
    return api.ConfigSpec(
        annotations=_annotations(source), data=_data(source), template_driver=_templating(source)
    )


def _annotations(source: Json) -> api.Annotations:
    return api.Annotations(name=get_text(source, "Name"), labels=get_map(source, "Labels"))


def _data(source: Json) -> bytes:
    try:
        return base64.b64decode(get_text(source, "Data"), validate=True)
    except (binascii.Error, ValueError):
        raise ApiError("Data must be base64") from None


def _templating(source: Json) -> str:
    return get_text(get_object(source, "Templating") or {}, "Name")


def secret_reference_to_json(reference: api.SecretReference) -> Json:
    return {
        "File": _file_to_json(reference.file),
        "SecretID": reference.secret_id,
        "SecretName": reference.secret_name,
    }


def config_reference_to_json(reference: api.ConfigReference) -> Json:
    return {
        "File": _file_to_json(reference.file),
        "ConfigID": reference.config_id,
        "ConfigName": reference.config_name,
    }


def secret_reference_from_json(source: Json) -> api.SecretReference:
    """Raises ApiError."""
    return api.SecretReference(
        secret_id=get_text(source, "SecretID"),
        secret_name=get_text(source, "SecretName"),
        file=_file_from_json(source),
    )


def config_reference_from_json(source: Json) -> api.ConfigReference:
    """Raises ApiError."""
    reject_keys(source, ("Runtime",))
    return api.ConfigReference(
        config_id=get_text(source, "ConfigID"),
        config_name=get_text(source, "ConfigName"),
        file=_file_from_json(source),
    )


def _file_to_json(file: api.FileTarget) -> Json:
    mode = file.mode if file.HasField("mode") else defaults.FILE_MODE
    return {"Name": file.name, "UID": str(file.uid), "GID": str(file.gid), "Mode": mode}


def _file_from_json(source: Json) -> api.FileTarget:
    file = get_object(source, "File") or {}
    target = api.FileTarget(
        name=get_text(file, "Name"), uid=_owner(file, "UID"), gid=_owner(file, "GID")
    )
    if file.get("Mode") is not None:
        target.mode = get_int(file, "Mode")
    return target


def _owner(file: Json, key: str) -> int:
    text = get_text(file, key) or "0"
    if not (text.isascii() and text.isdigit()) or int(text[:11]) >= 2**32:
        raise ApiError(f"{key} must be a number in text")
    return int(text)
