"""The loader that turns Compose files into a project, with its name, profiles and contents."""

from __future__ import annotations

import posixpath
from collections.abc import Callable, Iterable, Sequence
from collections.abc import Mapping as Variables
from dataclasses import replace

from swarm.compose.errors import ComposeError
from swarm.compose.loading.assembly import Assembler
from swarm.compose.loading.environment import Environment, read_project_variables
from swarm.compose.loading.interpolation import Interpolator
from swarm.compose.loading.merging import SECTIONS
from swarm.compose.loading.reading import Files
from swarm.compose.loading.references import check_references
from swarm.compose.loading.selection import Selection, map_enabled, select_services
from swarm.compose.project import UNSET_NOTE, Note, Project
from swarm.compose.specs.mounts import find_mounted_paths
from swarm.compose.specs.names import project_name_of
from swarm.compose.tree import Mapping, Node, Scalar, as_mapping

DEFAULT_FILES = ("compose.yaml", "compose.yml", "docker-compose.yml", "docker-compose.yaml")
OVERRIDE_FILES = (
    "compose.override.yml",
    "compose.override.yaml",
    "docker-compose.override.yml",
    "docker-compose.override.yaml",
)
_NAME_VARIABLE = "COMPOSE_PROJECT_NAME"
# The warning to show for each unsupported top-level Compose key.
_UNUSED = {"models": "Run each model as a service.", "jobs": "Use deploy.mode for jobs."}


class Loader:
    """Loads Compose files through `read`, which returns a file's bytes or raises OSError.

    `folder` is the user's working directory, `home` replaces ~ in paths, and `environment` holds
    the user's variables.
    """

    def __init__(
        self, read: Callable[[str], bytes], environment: Variables[str, str], folder: str, home: str
    ) -> None:
        self._files = Files(read, folder)
        self._environment = environment
        self._folder = folder
        self._home = home
        self._assembler = Assembler(self._files, home)

    def load(
        self,
        files: Sequence[str],
        *,
        name: str = "",
        env_files: Sequence[str] = (),
        project_folder: str = "",
        profiles: Iterable[str] = (),
        services: Sequence[str] = (),
    ) -> Project:
        """Merge the files in order into a project, or raise ComposeError.

        The file "-" is standard input. `env_files` defaults to the `.env` next to the first file.
        `name` defaults to COMPOSE_PROJECT_NAME, then the `name` key, then the folder's name. If
        `services` is given, only those and their dependencies are loaded.
        """
        tree, folder, variables = self._read_tree(files, name, env_files, project_folder)
        selection = Selection(_active_profiles(profiles, variables), tuple(services))
        paths = (posixpath.join(self._folder, file) for file in files if file != "-")
        names = tuple(posixpath.relpath(path, folder) for path in paths)
        return self._build_project(tree, names, folder, variables, selection)

    def list_services(
        self,
        files: Sequence[str],
        *,
        name: str,
        env_files: Sequence[str],
        project_folder: str,
        profiles: Iterable[str],
    ) -> dict[str, bool]:
        """Map each service's name to whether its profile is active, or raise ComposeError.

        Unlike `load`, this works even if the files of secrets or of `env_file` are missing.
        """
        tree, _, variables = self._read_tree(files, name, env_files, project_folder)
        every = _section_entries(tree, "services")
        return map_enabled(every, _active_profiles(profiles, variables))

    def _read_tree(
        self, files: Sequence[str], name: str, env_files: Sequence[str], project_folder: str
    ) -> tuple[Mapping, str, dict[str, str]]:
        """Return the merged files, the project's folder and its variables."""
        paths, folder, variables = self._resolve_inputs(files, env_files, project_folder)
        variables = {**variables, _NAME_VARIABLE: name or self._find_name(paths, folder, variables)}
        return self._assembler.assemble(paths, folder, variables), folder, variables

    def project_name(
        self, files: Sequence[str], *, env_files: Sequence[str] = (), project_folder: str = ""
    ) -> str:
        """Return the project's default name without fully validating the Compose files.

        Raise ComposeError if a file can't be read.
        """
        return self._find_name(*self._resolve_inputs(files, env_files, project_folder))

    def _resolve_inputs(
        self, files: Sequence[str], env_files: Sequence[str], project_folder: str
    ) -> tuple[list[str], str, dict[str, str]]:
        paths = [name if name == "-" else posixpath.join(self._folder, name) for name in files]
        folder = posixpath.join(self._folder, project_folder or posixpath.dirname(files[0]))
        folder = posixpath.normpath(folder)
        return paths, folder, self.read_variables(folder, env_files)

    def _find_name(self, paths: Sequence[str], folder: str, variables: Variables[str, str]) -> str:
        if variables.get(_NAME_VARIABLE):
            return variables[_NAME_VARIABLE]
        named = ""
        for path in paths:
            for document in self._files.read_documents(path):
                written = document.get("name")
                known = Interpolator(variables).expand_tree(written, ("name",)) if written else None
                named = known.text if isinstance(known, Scalar) and known.value else named
        return named or project_name_of(folder)

    def read_variables(self, folder: str, env_files: Sequence[str]) -> dict[str, str]:
        """Return the env files' variables, overridden by the user's environment.

        Raise ComposeError if a file is unreadable or invalid.
        """
        paths = [posixpath.join(self._folder, name) for name in env_files]
        return read_project_variables(self._files, folder, paths, self._environment)

    def _build_project(
        self,
        tree: Mapping,
        files: tuple[str, ...],
        folder: str,
        variables: Variables[str, str],
        selection: Selection,
    ) -> Project:
        every = _section_entries(tree, "services")
        if not every:
            raise ComposeError(tree.place, "the file contains no services")
        chosen = select_services(every, selection)
        environment = Environment(self._files, variables, self._assembler.included_values)
        services = {n: environment.resolve_service(s) for n, s in chosen.services.items()}
        sections = {
            section: chosen.filter_used(section, _section_entries(tree, section))
            for section in SECTIONS[1:]
        }
        contents = environment.read_contents(sections, chosen.services)
        contents |= environment.read_seccomp_profiles(services.values(), folder)
        unset = [Note(place, UNSET_NOTE, variable) for variable, place in self._files.unset.items()]
        unused = [
            Note(tree.place_of(key), f"{key} is ignored. {why}")
            for key, why in _UNUSED.items()
            if key in tree.entries
        ]
        relative_paths, absolute_paths = find_mounted_paths(every, folder, self._home)
        project = Project(
            name=variables[_NAME_VARIABLE],
            folder=folder,
            files=files,
            tree=_with_sections(tree, {"services": services, **sections}),
            services=services,
            all_services=every,
            environment=variables,
            contents=contents,
            content_gaps={
                (section, name): environment.find_content_gaps(node)
                for section in ("secrets", "configs")
                for name, node in sections[section].items()
            },
            relative_paths=relative_paths,
            absolute_paths=absolute_paths,
            home=self._home,
            notes=(*unset, *unused, *chosen.notes),
            unselected=chosen.unselected,
            # Keep all volumes, because `compose run -v` may name one that no selected service uses.
            **sections | {"volumes": _section_entries(tree, "volumes")},
        )
        return check_references(project, self._files.budget)


def _active_profiles(given: Iterable[str], variables: Variables[str, str]) -> set[str]:
    return {*given} or {*filter(None, variables.get("COMPOSE_PROFILES", "").split(","))}


def _section_entries(tree: Mapping, section: str) -> dict[str, Mapping]:
    nodes = as_mapping(tree.get(section), section)
    found: dict[str, Mapping] = {}
    for name, node in nodes.entries.items():
        whole = as_mapping(node, f"{section}.{name}")
        found[name] = replace(whole, place=nodes.place_of(name))
    return found


def _with_sections(tree: Mapping, sections: dict[str, dict[str, Mapping]]) -> Mapping:
    for section, nodes in sections.items():
        known = as_mapping(tree.get(section), section)
        if known.entries:
            tree = tree.with_key(section, replace(known, entries=dict[str, Node](nodes)))
    return tree
