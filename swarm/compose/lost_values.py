"""Tell whether an unset variable would take something from a deployed service.

No text of this module has a part of a value. See docs/design/deployments.md.
"""

from __future__ import annotations

import json
import posixpath
from collections import Counter
from collections.abc import Mapping
from typing import Any, cast

from swarm import api
from swarm.compose.errors import ComposeError, Gap, GapKind
from swarm.compose.export import export_service
from swarm.compose.gaps import Gaps
from swarm.compose.specs.deploy import DEPLOY_PATH_BY_LEGACY_KEY
from swarm.model.containers.file_target import target_path
from swarm.model.networks.names import list_written_aliases
from swarm.model.services.defaults import with_defaults
from swarm.model.stacks.project_files import COPY_FOLDER, map_sent_targets, sent_file_version
from swarm.model.stacks.stacks import IMAGE_LABEL, MISSING_FILES_LABEL, describe_environment
from swarm.model.volumes import clean_path, is_inside

_SHM = "/dev/shm"  # noqa: S108 - a path in the container
# An exported service has these settings under other keys.
_PATH_BY_KEY = DEPLOY_PATH_BY_LEGACY_KEY | {key: (key,) for key in ("ulimits", "extra_hosts")}


def list_lost(stack: str, old: api.ServiceSpec, new: api.ServiceSpec, gaps: Gaps) -> Gaps:
    """Return the gaps of the settings that lack a part of their deployed value."""
    before, after = (_describe(stack, spec) for spec in (old, with_defaults(new)))
    was_missing, is_missing = (
        Counter(spec.annotations.labels.get(MISSING_FILES_LABEL, "").splitlines())
        for spec in (old, new)
    )
    newly_missing = is_missing - was_missing
    lost: Gaps = {}
    for path, found in gaps.items():
        causes = [
            gap
            for gap in found
            if gap.kind is not GapKind.FILE or posixpath.basename(gap.key) in newly_missing
        ]
        may_be_in_key = any(gap.kind is not GapKind.BARE for gap in causes)
        if (causes and _is_lost(before, after, _translate(path))) or (
            may_be_in_key and _is_key_lost(before, after, path)
        ):
            lost[path] = causes
    return lost


def list_doubtful(old: api.LastEnvironment | None, new: api.ServiceSpec, gaps: Gaps) -> list[Gap]:
    """Return the gaps of a removed service, except those that it is known to have had before."""
    if old is None:
        return [gap for found in gaps.values() for gap in found]
    now = describe_environment(new)
    has_lost_name = not {*old.variables} <= {*now.variables}
    newly_missing = Counter(now.missing_files) - Counter(old.missing_files)

    def is_doubtful(path: tuple[str, ...], gap: Gap) -> bool:
        if gap.kind is GapKind.FILE:
            return posixpath.basename(gap.key) in newly_missing
        if path[0] != "environment" or path[-1] in old.variables:
            return True
        return has_lost_name and gap.kind is not GapKind.BARE  # The gap may be in the name.

    return [gap for path, found in gaps.items() for gap in found if is_doubtful(path, gap)]


def select_inherited(
    stack: str, service: api.ServiceSpec, one_off: api.ServiceSpec, gaps: Gaps
) -> Gaps:
    """Return a service's gaps in the settings that its one-off container has unchanged."""
    before, after = (_describe(stack, with_defaults(spec)) for spec in (service, one_off))
    return {
        path: found
        for path, found in gaps.items()
        if _look_up(before, _translate(path)) == _look_up(after, _translate(path))
    }


def refuse_gap(gap: Gap, subject: str) -> ComposeError:
    """Return the error for a gap in a subject such as "environment.PASSWORD of service db"."""
    lost = "values" if gap.kind is GapKind.FILE else "its value or a part of it"
    return _refuse(gap, f"{subject} would lose {lost}")


def refuse_gap_on_old_data(gap: Gap) -> ComposeError:
    return _refuse(gap, "services would start without it on the stack's old data")


def _refuse(gap: Gap, harm: str) -> ComposeError:
    if gap.kind is GapKind.FILE:
        return ComposeError(
            gap.place,
            f"The env file {gap.key} is missing, so {harm}. Add the file. "
            "If you mean that, create an empty one, or remove it from env_file.",
        )
    if gap.kind is GapKind.CONDITION:
        name = gap.variable or "NAME"
        remedy = f"Set it. If you mean that, set {name}= instead, and write ${{{name}:+...}}."
    elif gap.kind is GapKind.BARE:
        remedy = f"Set it. If you mean that, remove the line, or set {gap.variable}= instead."
    elif gap.variable:
        name = gap.variable
        remedy = f"Set it. If you mean that, set {name}= instead, or write ${{{name}:-}}."
    else:
        remedy = "Set it, or write $$ for a plain $. If you mean that, write ${NAME:-}."
    variable = gap.variable or f"after $ in {gap.key}"
    return ComposeError(gap.place, f"The variable {variable} isn't set, so {harm}. {remedy}")


def _describe(stack: str, spec: api.ServiceSpec) -> dict[str, Any]:
    """Return a service's settings, in a form that the managers' own changes don't affect."""
    container, sent = spec.task.container, map_sent_targets(spec)
    mounts = {
        clean_path(one.target): [one.source, one.volume_subpath, dict(one.volume_options)]
        for one in container.mounts
    } | {target: [path, "", dict[str, str]()] for target, path in sent.items()}
    networks = spec.task.networks
    declared = (one for one in container.secrets if not sent_file_version(one.secret_name))
    return export_service(stack, spec) | {
        "image": spec.annotations.labels.get(IMAGE_LABEL),
        "networks": sorted(one.network_name or one.network_id for one in spec.task.networks),
        "aliases": [alias for one in networks for alias in list_written_aliases(spec, one)],
        "ipv4_address": [one.fixed_address for one in networks if one.fixed_address],
        "driver_opts": [dict(one.driver_options) for one in networks if one.driver_options],
        "shm_size": [one.tmpfs_size_bytes for one in container.mounts if one.target == _SHM],
        "secrets": sorted(map(target_path, declared)),
        "configs": sorted(map(target_path, container.configs)),
        "volumes": {key: one for key, one in mounts.items() if not is_inside(key, COPY_FOLDER)},
    }


def _translate(path: tuple[str, ...]) -> tuple[str, ...]:
    """Return the keys under which `_describe` has a setting of the file."""
    if path[0] == "networks":
        return path[2:3] or path[:1]
    return _PATH_BY_KEY.get(path[0], path)


def _is_key_lost(
    before: Mapping[str, Any], after: Mapping[str, Any], path: tuple[str, ...]
) -> bool:
    """Return True if the last key is new, and may be the rest of a deployed key that is gone."""
    old, new = (_look_up(settings, path[:-1]) for settings in (before, after))
    if len(path) == 1 or path[0] == "volumes" or not isinstance(old, dict) or path[-1] in old:
        return False
    gone = cast("dict[str, Any]", old).keys() - set(new or ())
    return any(_is_part(path[-1], key) for key in gone)


def _is_part(part: str, whole: str) -> bool:
    """Return True if leaving out some letters of `whole` gives `part`."""
    rest = iter(whole)
    return all(letter in rest for letter in part)


def _is_lost(before: Mapping[str, Any], after: Mapping[str, Any], path: tuple[str, ...]) -> bool:
    old, new = _look_up(before, path), _look_up(after, path)
    if path[0] == "volumes" and new:
        if old is None:  # The gap may be in the target.
            return bool(before["volumes"].keys() - after["volumes"].keys())
        # The managers add the options of `volume create`.
        return old[:2] != new[:2] or (bool(new[2]) and old[2] != new[2])
    # A value that only grows loses nothing.
    return bool(old) and not _is_part(*(json.dumps(one, sort_keys=True) for one in (old, new)))


def _look_up(settings: Any, path: tuple[str, ...]) -> Any:
    for key in path:
        if not isinstance(settings, dict):
            break
        settings = cast("dict[str, Any]", settings).get(key)
    return settings
