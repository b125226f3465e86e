"""Describe a service's revisions and a stack's releases in words for the user."""

from __future__ import annotations

import re
from collections.abc import Collection, Sequence
from dataclasses import replace

from swarm import api
from swarm.client.operations.plans import Difference, comparable_json, diff_specs
from swarm.model.messages import copy_with
from swarm.model.stacks.project_files import SENT_LABEL_PREFIX
from swarm.model.stacks.stacks import is_internal_label, short_name

_IMAGE_PATH = "ContainerSpec.Image"
_DIGEST = re.compile(r"@sha256:([0-9a-f]{12})[0-9a-f]*")


def author_of(row: api.ServiceRevision) -> str:
    """Return who wrote the revision."""
    return "swarm (automatic rollback)" if row.who == "reconciler" else row.who


def describe_revision(
    row: api.ServiceRevision, earlier: Sequence[api.ServiceRevision], *, shows_values: bool = False
) -> str:
    """Say what a revision has changed. `earlier` holds the revisions before it, oldest first."""
    if not earlier:
        return "created" if row.revision == 1 else "earlier revisions are no longer stored"
    found = _describe_differences(earlier[-1].spec, row.spec, shows_values)
    if not found:
        return "none" if earlier[-1].spec.task == row.spec.task else "restarted"
    same = next((old.revision for old in reversed(earlier) if old.spec == row.spec), None)
    text = "; ".join(found)
    return text if same is None else f"as revision {same}: {text}"


def describe_result(release: api.Release) -> str:
    """Return "succeeded", "failed", "in progress" or "unfinished"."""
    name = api.ReleaseState.Name(release.result.state)
    return name.removeprefix("RELEASE_STATE_").lower().replace("_", " ")


def describe_role(view: api.ReleaseView) -> str:
    """Return "serving", "serving with changes", "partly serving", "starting" or "not serving"."""
    if view.is_serving and view.unreleased_services and not view.serves_partly:
        return "serving with changes"
    if view.is_serving:
        return "partly serving" if view.serves_partly else "serving"
    is_starting = view.release.result.state == api.RELEASE_STATE_IN_PROGRESS
    return "starting" if is_starting else "not serving"


def summarize_releases(views: Sequence[api.ReleaseView]) -> str:
    """Return a text such as "11 (12 failed)" for a stack's serving releases and its newest one."""
    text = " and ".join(str(view.release.number) for view in views if view.is_serving) or "none"
    newest = views[-1].release
    if newest.result.state == api.RELEASE_STATE_SUCCEEDED:
        return text
    number = "" if text == str(newest.number) else f"{newest.number} "
    return f"{text} ({number}{describe_result(newest)})"


def describe_release(
    view: api.ReleaseView, numbers: Collection[int], *, shows_values: bool = False
) -> str:
    """Say what a release has changed. `numbers` are those of the stack's stored releases."""
    release = view.release
    # Services that changed in the same way are listed together.
    names_by_change: dict[str, list[str]] = {}
    for change in view.changes:
        names = names_by_change.setdefault(_describe_change(change, shows_values), [])
        names.append(short_name(release.stack, change.name))
    text = "; ".join(f"{', '.join(names)}: {change}" for change, names in names_by_change.items())
    if release.rollback_to:
        data = " with data" if release.with_data else ""
        return f"rollback to {release.rollback_to}{data}{'; ' if text else ''}{text}"
    if text:
        return text
    previous = release.number - 1
    return f"as release {previous}" if previous in numbers else "earlier releases are not stored"


def _describe_change(change: api.StackChange, shows_values: bool) -> str:
    if change.action == api.STACK_ACTION_UPDATED:
        found = _describe_differences(change.before, change.after, shows_values)
        return ", ".join(found) or "updated"
    return "created" if change.action == api.STACK_ACTION_CREATED else "removed"


def _describe_differences(
    old: api.ServiceSpec, new: api.ServiceSpec, shows_values: bool
) -> list[str]:
    found = map(_shorten_image, find_differences(old, new, shows_values=shows_values))
    return [str(one).replace(" ContainerSpec.", " ", 1) for one in found]


def find_differences(
    old: api.ServiceSpec, new: api.ServiceSpec, *, shows_values: bool = False
) -> list[Difference]:
    """Return the differences between two specs, without the details that swarm has filled in."""
    before, after = (
        comparable_json(_as_written(spec), shows_values=shows_values) for spec in (old, new)
    )
    return sorted(diff_specs(before, after), key=lambda one: one.path != _IMAGE_PATH)


def _as_written(spec: api.ServiceSpec) -> api.ServiceSpec:
    """Return a copy of the spec without internal labels, ids and counters."""
    copy = copy_with(spec)
    container = copy.task.container
    for labels in (copy.annotations.labels, container.labels):
        for key in list(filter(is_internal_label, labels)):
            if not key.startswith(SENT_LABEL_PREFIX):  # These give the sent files their paths.
                del labels[key]
    copy.task.force_update = 0
    # The platforms are those of the image.
    copy.task.placement.ClearField("platforms")
    for secret in container.secrets:
        secret.secret_id = secret.secret_name
    for config in container.configs:
        config.config_id = config.config_name
    for network in copy.task.networks:
        network.network_id = network.network_name
    return copy


def _shorten_image(difference: Difference) -> Difference:
    """Show the start of the images' digests only if nothing else tells the images apart."""
    if difference.path != _IMAGE_PATH:
        return difference
    old, new = difference.old or "", difference.new or ""
    digest = r"@\1" if _DIGEST.sub("", old) == _DIGEST.sub("", new) else ""
    return replace(difference, old=_DIGEST.sub(digest, old), new=_DIGEST.sub(digest, new))
