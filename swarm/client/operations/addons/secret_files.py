"""Turn arguments such as CERTIFICATE=shop.crt,shop.key into secrets of an add-on's stack.

A service finds each secret under its key, as in /run/secrets/CERTIFICATE.
"""

from __future__ import annotations

import os
from dataclasses import dataclass, field

from swarm import api
from swarm.client import SwarmError
from swarm.client.operations.addons.addon import Addon, Deployed, SecretFile, Values
from swarm.client.operations.images.builds import read_file
from swarm.compose.stack import Stack
from swarm.model.text_files import NotTextError, decode_commented, decode_text

# This is enough for a chain of ten certificates.
_BYTES_MAX = 64 << 10
# Each certificate needs one of the configs that the certificate service may create.
_SECRETS_MAX = 20


@dataclass
class Secrets:
    """The secrets that a deployment of an add-on mounts."""

    references_by_service: dict[str, list[api.SecretReference]] = field(
        default_factory=dict[str, list[api.SecretReference]]
    )
    new: list[api.SecretSpec] = field(default_factory=list[api.SecretSpec], repr=False)
    remarks: list[str] = field(default_factory=list[str])

    def add_to(self, stack: Stack) -> None:
        stack.secrets.extend(self.new)
        for spec in stack.services:
            references = self.references_by_service.get(spec.annotations.name, ())
            spec.task.container.secrets.extend(references)


def merge_secrets(
    addon: Addon, deployed: Deployed | None, values: Values, given: Values
) -> Secrets:
    """Read the given files, and keep the other secrets. An empty value removes a secret."""
    merged, deployed = Secrets(), deployed or Deployed({})
    for kind in addon.secret_files:
        name_by_key = {k: name for k, name in deployed.secret_by_target.items() if kind.has_key(k)}
        if values.get(kind.variable) != deployed.values.get(kind.variable):
            name_by_key.clear()
        for key in filter(kind.has_key, given):
            if not given[key]:
                _remove(name_by_key, key, must_exist=not kind.variable)
                continue
            if kind.variable and kind.variable not in values:
                raise SwarmError(f"{key} needs {kind.variable}. Add {kind.variable}=NAME.")
            secret, remark = _read(kind, key, given[key], values)
            name_by_key[key] = name = f"{addon.stack}_{key}"
            annotations = api.Annotations(name=name)
            merged.new.append(api.SecretSpec(annotations=annotations, data=secret.encode()))
            merged.remarks += [f"Read {key}. {remark}"] if remark else []
        if kind.variable in values and not name_by_key:
            raise SwarmError(f"{kind.variable} needs {kind.key}=FILE. The file - stands for stdin.")
        if len(name_by_key) > _SECRETS_MAX:
            raise SwarmError(f"At most {_SECRETS_MAX} keys can start with {kind.key}. Remove one.")
        merged.references_by_service.setdefault(kind.service, []).extend(
            api.SecretReference(secret_name=name, file=api.FileTarget(name=key))
            for key, name in sorted(name_by_key.items())
        )
    return merged


def _remove(name_by_key: dict[str, str], key: str, *, must_exist: bool) -> None:
    if name_by_key.pop(key, None) is None and must_exist and name_by_key:
        raise SwarmError(f"There is no {key} to remove. Choose among {', '.join(name_by_key)}.")


def _read(kind: SecretFile, key: str, paths: str, values: Values) -> tuple[str, str]:
    contents: list[bytes] = []
    names = paths.split(",")
    for number, path in enumerate(names, 1):
        try:
            # A shell expands ~ only in the first path.
            contents.append(read_file(os.path.expanduser(path)))  # noqa: PTH111
        except OSError as error:
            # The user may have written the password itself, so the error doesn't quote the path.
            raise SwarmError(
                f"Can't read file {number} of {key}: {error.strerror}. Name files, separated by "
                "commas, or - for stdin."
            ) from None
    if sum(map(len, contents)) > _BYTES_MAX:
        raise SwarmError(f"The files of {key} have more than {_BYTES_MAX >> 10} KiB.")
    decode = decode_commented if kind.has_comments else decode_text
    try:
        return kind.read("\n".join(map(decode, contents, names)), values)
    except NotTextError as error:
        raise SwarmError(f"Can't use {key}. {error} {kind.binary_hint}".rstrip()) from None
    except ValueError as error:
        raise SwarmError(f"Can't use {key}. {error}") from None
