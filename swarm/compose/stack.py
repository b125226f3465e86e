"""Convert a Compose project to the specs and builds needed to deploy a stack."""

from __future__ import annotations

import posixpath
from collections.abc import Callable, Collection, Iterable
from dataclasses import dataclass, replace

from swarm import api
from swarm.compose.errors import ComposeError, Gap, Place
from swarm.compose.gaps import Gaps, find_service_gaps, list_gaps, name_missing_files
from swarm.compose.loading.references import dependency_order
from swarm.compose.project import IN_HOME, IN_PROJECT, MountedPath, Note, Project
from swarm.compose.specs import workflow
from swarm.compose.specs.builds import Build, BuildReader, check_unique_images
from swarm.compose.specs.deploy import apply_default_restart
from swarm.compose.specs.domains import apply_domains, check_unique_domains, recommend_lbswarm
from swarm.compose.specs.fields import Fields
from swarm.compose.specs.mounts import apply_volumes_from
from swarm.compose.specs.names import Names
from swarm.compose.specs.networks import parse_networks
from swarm.compose.specs.secrets_configs import owned_specs
from swarm.compose.specs.sent_patterns import NEVER_SEND_KEY, SEND_KEY, parse_patterns
from swarm.compose.specs.service_spec import image_of, name_own_image, service_spec
from swarm.compose.specs.workflow import Workflow
from swarm.compose.tree import Mapping, Scalar, as_mapping
from swarm.model.images.file_trees import TOP
from swarm.model.limits import OBJECTS_PER_STACK_MAX
from swarm.model.messages import copy_with
from swarm.model.stacks.path_patterns import is_covered
from swarm.model.stacks.project_files import move_path
from swarm.model.stacks.stacks import MISSING_FILES_LABEL, short_name
from swarm.model.volumes import is_inside

_COMPLETED = "service_completed_successfully"


@dataclass(frozen=True, slots=True)
class Stack:
    """Everything needed to deploy a stack, with its services in dependency order."""

    name: str
    services: list[api.ServiceSpec]
    networks: list[api.NetworkSpec]
    secrets: list[api.SecretSpec]
    configs: list[api.ConfigSpec]
    builds: list[Build]
    # Maps each image that the file builds, also for an unselected service, to `Build.own_image`.
    own_images: dict[str, str]
    notes: list[Note]
    # The source location of each object, keyed by kind and name, as in "service shop_web".
    places: dict[str, Place]
    # The settings that only the client uses, keyed by the service's name in the cluster.
    workflows: dict[str, Workflow]
    # The short names of the file's services that the user hasn't selected.
    unselected: tuple[str, ...]
    # The project's folder and mounted paths, as in `Project`. `adopt_absolute_paths` adds to the
    # relative ones. The specs have bind mounts for these, until `apply_project_files` runs.
    folder: str
    relative_paths: dict[str, MountedPath]
    absolute_paths: dict[str, MountedPath]
    home: str
    # Maps a service's name in the cluster to the domains in its `x-domains`, with their places.
    domains: dict[str, dict[str, Place]]
    # The Compose files, as in `Project`.
    files: tuple[str, ...]
    # The names of the secrets and configs with a `file`. Docker Compose mounts that file.
    file_secrets: set[str]
    file_configs: set[str]
    # Maps the name of each external volume to its place.
    external_volumes: dict[str, Place]
    # The unset variables of each service, secret and config, by its name in the cluster.
    gaps: dict[str, Gaps]
    secret_gaps: dict[str, list[Gap]]
    config_gaps: dict[str, list[Gap]]
    # The entries of `x-send` and `x-never-send`, as the file writes them.
    sent_patterns: tuple[str, ...]
    unsent_patterns: tuple[str, ...]
    # If set, the stack is a preview of the stack with this name.
    data_from: str = ""

    @property
    def names(self) -> list[str]:
        """The services' names in the cluster."""
        return [spec.annotations.name for spec in self.services]

    def workflow_of(self, name: str) -> Workflow:
        """Return a service's settings for the client. A one-off container has the defaults."""
        return self.workflows.get(name, Workflow())

    def list_domains(self) -> list[tuple[str, str, Place]]:
        """Return the service, the domain and the place of each entry of `x-domains`."""
        return [(name, *one) for name in self.names for one in self.domains.get(name, {}).items()]

    def is_relative(self, mount: api.Mount) -> bool:
        return mount.type == api.MOUNT_TYPE_BIND and mount.source in self.relative_paths

    def list_relative_mounts(self) -> list[tuple[api.ServiceSpec, api.Mount]]:
        mounts = ((spec, mount) for spec in self.services for mount in spec.task.container.mounts)
        return [(spec, mount) for spec, mount in mounts if self.is_relative(mount)]

    def find_writer(self, path: str) -> str:
        """Return a service that mounts a relative path without `ro`, or ""."""
        return self.relative_paths[path].writer if path in self.relative_paths else ""

    def short_path(self, path: str) -> str:
        """Return the name that the cluster has for a path in, at or above a mounted one."""
        uses = self.relative_paths
        above = sorted((one for one in uses if is_inside(path, one)), reverse=True)
        nearest = above or sorted(one for one in uses if is_inside(one, path))
        return self.spell_path(path, uses[nearest[0]].anchor if nearest else IN_PROJECT)

    def spell_path(self, path: str, anchor: str) -> str:
        """Return an absolute path as "./data", "~/data" or "/srv/data", depending on the anchor."""
        if anchor == IN_PROJECT:
            relative = posixpath.relpath(path, self.folder)
            return relative if relative.partition("/")[0] in (".", "..") else f"./{relative}"
        is_in_home = anchor == IN_HOME and is_inside(path, self.home)
        return move_path(path, self.home, "~") if is_in_home else path

    def full_path(self, short: str) -> str:
        """Return the absolute path for a result of `short_path`."""
        if is_inside(short, "~"):
            return move_path(short, "~", self.home)
        return posixpath.normpath(posixpath.join(self.folder, short))

    def spell_patterns(self, patterns: Iterable[str]) -> list[str]:
        """Return a user's patterns for paths in the form of `short_path`."""
        return [self.short_path(self.full_path(pattern)) for pattern in patterns]

    def select_unsent(self, path: str) -> Callable[[str], bool]:
        """Return a function that says whether `x-never-send` covers a name in a mounted path."""
        top, patterns = self.short_path(path), self.spell_patterns(self.unsent_patterns)

        def is_unsent(name: str) -> bool:
            # With its dot, the top would match a pattern for hidden files.
            return is_covered(posixpath.join(top, "" if name == TOP else name), patterns)

        return lambda name: bool(patterns) and is_unsent(name)

    def as_preview(self, source: str) -> Stack:
        """Return a copy that is a preview of the source. With "", it is an ordinary stack."""
        builds = [replace(build, is_of_preview=bool(source)) for build in self.builds]
        return replace(self, builds=builds, data_from=source)

    def only(self, names: Collection[str]) -> Stack:
        """Return a copy with only the named services, and no dependencies on other services."""
        services = [copy_with(spec) for spec in self.services if spec.annotations.name in names]
        for spec in services:
            kept = [needed for needed in spec.depends_on if needed.service_name in names]
            spec.ClearField("depends_on")
            spec.depends_on.extend(kept)
        builds = [build for build in self.builds if f"{self.name}_{build.service}" in names]
        others = tuple(short_name(self.name, name) for name in self.names if name not in names)
        return replace(self, services=services, builds=builds, unselected=self.unselected + others)


def stack_of(project: Project, name: str) -> Stack:
    """Convert a project to a stack, or raise ComposeError if it can't be deployed."""
    if len(project.services) > OBJECTS_PER_STACK_MAX:
        reason = f"a stack has at most {OBJECTS_PER_STACK_MAX} services. Split the project."
        raise ComposeError(project.tree.place_of("services"), reason)
    names = Names(name)
    notes = list(project.notes)
    build_reader = BuildReader(project, name, notes)
    services: list[api.ServiceSpec] = []
    builds: list[Build] = []
    workflows: dict[str, Workflow] = {}
    container_by_service: dict[str, api.ContainerSpec] = {}
    domains: dict[str, dict[str, Place]] = {}
    gaps = {names.scoped(key): find_service_gaps(n, project) for key, n in project.services.items()}
    # Unselected services count too, so that `compose up migrate` gives the same spec.
    completing = _awaited_services(project.all_services)
    for key in dependency_order(project.services):
        node = project.services[key]
        if (build := build_reader.read_build(key)) is not None:
            builds.append(build)
        fields = Fields(node, f"services.{key}")
        workflows[names.scoped(key)] = workflow.parse_workflow(key, node, notes)
        node = node.without(*workflow.KEYS)
        spec, found = service_spec(key, node, project, names)
        services.append(spec)
        if missing := name_missing_files(gaps[names.scoped(key)]):
            spec.annotations.labels[MISSING_FILES_LABEL] = missing
        domains[spec.annotations.name] = apply_domains(spec, fields)
        apply_default_restart(spec, node, completes=key in completing)
        notes += [*recommend_lbswarm(spec, fields), *found]
        # `volumes_from` implies a dependency, so the other services are already converted.
        sources = workflows[names.scoped(key)].volumes_from
        apply_volumes_from(spec.task.container, fields, sources, container_by_service)
        container_by_service[key] = spec.task.container
    check_unique_domains(domains)
    check_unique_images(project, name)
    secrets = owned_specs(api.SecretSpec, project, names, notes)
    configs = owned_specs(api.ConfigSpec, project, names, notes)
    networks = parse_networks(services, project, names, notes)
    places = {f"service {names.scoped(key)}": node.place for key, node in project.services.items()}
    sections = {"network": project.networks, "secret": project.secrets, "config": project.configs}
    for noun, nodes in sections.items():
        for key, node in nodes.items():
            own, _ = names.of_resource(key, Fields(node, key))
            places[f"{noun} {own}"] = node.place
    return Stack(
        name,
        services,
        networks,
        secrets,
        configs,
        builds,
        {
            image_of(key, node, name): name_own_image(name, key)
            for key, node in project.all_services.items()
            if node.get("build") is not None
        },
        notes,
        places,
        workflows,
        project.unselected,
        project.folder,
        dict(project.relative_paths),
        project.absolute_paths,
        project.home,
        domains,
        project.files,
        _name_file_backed(project.secrets, names),
        _name_file_backed(project.configs, names),
        _locate_external(project.volumes, names),
        gaps,
        _find_file_gaps(project, "secrets", names),
        _find_file_gaps(project, "configs", names),
        parse_patterns(project.tree, SEND_KEY),
        parse_patterns(project.tree, NEVER_SEND_KEY),
    )


def _locate_external(nodes: dict[str, Mapping], names: Names) -> dict[str, Place]:
    found = ((*names.of_resource(key, Fields(n, f"volumes.{key}")), n) for key, n in nodes.items())
    return {name: node.place for name, is_external, node in found if is_external}


def _find_file_gaps(project: Project, section: str, names: Names) -> dict[str, list[Gap]]:
    nodes = project.secrets if section == "secrets" else project.configs
    return {
        names.of_resource(key, Fields(node, key))[0]: gaps
        for key, node in nodes.items()
        if (gaps := [*list_gaps(node), *project.content_gaps.get((section, key), ())])
    }


def _name_file_backed(nodes: dict[str, Mapping], names: Names) -> set[str]:
    with_file = ((key, node) for key, node in nodes.items() if "file" in node.entries)
    return {names.of_resource(key, Fields(node, key))[0] for key, node in with_file}


def _awaited_services(services: dict[str, Mapping]) -> set[str]:
    """Return the names of the services that must complete before their dependents start."""
    found: set[str] = set()
    for service in services.values():
        for name, how in as_mapping(service.get("depends_on"), "depends_on").entries.items():
            condition = how.get("condition") if isinstance(how, Mapping) else None
            if isinstance(condition, Scalar) and condition.text == _COMPLETED:
                found.add(name)
    return found
