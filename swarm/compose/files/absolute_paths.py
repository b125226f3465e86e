"""Decides which absolute paths of a Compose file mean a node's folder.

Docker creates an empty folder for a missing path. So a path that no node has holds nothing yet, and
is treated like a relative one. Its data then gets a volume, a standby and backups.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator, Sequence
from pathlib import PurePosixPath

from swarm import api
from swarm.compose.errors import ComposeError, PathsError
from swarm.compose.files.path_volumes import PathVolumes
from swarm.compose.files.persistent_paths import ClusterData
from swarm.compose.project import IN_PROJECT, ON_NODE
from swarm.compose.stack import Stack
from swarm.model.quoting import escape_dollars, quote_word
from swarm.model.stacks.project_files import PATH_LABEL, list_sent_paths
from swarm.model.stacks.stacks import STACK_LABEL
from swarm.model.text import join_names, name_all
from swarm.model.volumes import is_inside, is_scratch_path, is_system_path


def adopt_absolute_paths(
    stack: Stack,
    cluster: ClusterData,
    imports: Collection[str],
    find_paths: Callable[[Sequence[str]], api.FindPathsResponse],
) -> None:
    """Add the absolute paths that mean no node's folder to the stack's relative paths.

    `imports` are the paths of `--import`, and `find_paths` asks the nodes. Raise PathsError if
    their answers don't tell where a path's data is.
    """
    volumes = PathVolumes(stack, cluster.services, cluster.volumes)
    adopted = {path for path in stack.absolute_paths if _is_kept(stack, cluster, volumes, path)}
    tops = [*_list_undecided(stack, cluster, {*adopted, *imports})]
    found = find_paths(tops) if tops else api.FindPathsResponse()
    absent = [top for top in tops if not found.holders[top].hostnames]
    errors = [
        ComposeError(stack.absolute_paths[top].place, f"{top} {reason}")
        for top in tops
        if _list_written(stack, top) - adopted
        if (reason := _why_unclear(stack, volumes, top, found))
    ]
    errors += _refuse_shared(stack, cluster, adopted)
    # The managers give a preview an empty volume in place of a node's folder.
    if errors and not stack.data_from:
        raise PathsError(errors)
    for path, use in stack.absolute_paths.items():
        if path in adopted or any(is_inside(path, top) for top in (*absent, *imports)):
            stack.relative_paths.setdefault(path, use)


def _is_kept(stack: Stack, cluster: ClusterData, volumes: PathVolumes, path: str) -> bool:
    """Return True if the cluster already stores the path in a volume, or sends it."""
    anchor = stack.absolute_paths[path].anchor
    tops = [stack.spell_path(str(one), anchor) for one in (path, *PurePosixPath(path).parents)]
    if any(map(volumes.is_imported, tops)):
        return True
    is_known = any(map(volumes.has, tops)) or tops[0] in list_sent_paths(cluster.services)
    return is_known and path not in cluster.bound_paths


def _list_undecided(stack: Stack, cluster: ClusterData, decided: Collection[str]) -> Iterator[str]:
    """Yield the outermost paths about which only the nodes can decide.

    Mounts of a folder and of its parts must show the same files, so they get one decision.
    """
    uses = {path: use for path, use in stack.absolute_paths.items() if path != "/"}
    mounted = {mount.source for spec in stack.services for mount in spec.task.container.mounts}
    known = {*cluster.bound_paths, *cluster.hostname_by_folder}
    for top, use in uses.items():
        group = [path for path in uses if is_inside(path, top)]
        if mounted.isdisjoint(group) or any(is_inside(top, one) for one in uses if one != top):
            continue
        if not known.isdisjoint(group) or any(is_inside(top, one) for one in decided):
            continue
        if is_system_path(top) or any(uses[path].is_on_node for path in group):
            continue
        # A home or a project has files to send. Any other path is worth a volume only with data.
        if use.anchor != ON_NODE or (_list_written(stack, top) and not is_scratch_path(top)):
            yield top


def _refuse_shared(
    stack: Stack, cluster: ClusterData, adopted: Collection[str]
) -> Iterator[ComposeError]:
    """Yield an error for each new path at which one host would show another stack's files."""
    name_by_path = {
        stack.full_path(short): volume.name
        for volume in cluster.volumes
        if (short := volume.labels.get(PATH_LABEL, "")).startswith(("/", "~"))
        if volume.labels.get(STACK_LABEL) != stack.name
    }
    for path, use in stack.absolute_paths.items():
        theirs = (one for one in name_by_path if is_inside(path, one))
        is_decided = use.is_on_node or path in adopted or path in cluster.bound_paths
        if (found := next(theirs, "")) and not is_decided:
            text = (
                f"{path} is stored in another stack's volume {name_by_path[found]}. To share its "
                "files, mount that volume with `external: true`. Otherwise choose another path."
            )
            yield ComposeError(use.place, text)


def _list_written(stack: Stack, top: str) -> set[str]:
    return {
        path for path, use in stack.absolute_paths.items() if use.writer and is_inside(path, top)
    }


def _why_unclear(
    stack: Stack, volumes: PathVolumes, path: str, found: api.FindPathsResponse
) -> str:
    """Return the rest of a sentence if a service could start without a path's data, or ""."""
    holders, anchor = found.holders[path], stack.absolute_paths[path].anchor
    if not holders.hostnames and found.missing_nodes:
        return (
            f"may be on {name_all('node', found.missing_nodes)}, which can't be asked. Deploy "
            "again when all nodes are up. To start with an empty volume now, mount a named volume."
        )
    if not holders.hostnames or holders.is_everywhere:
        return ""
    first, short = holders.hostnames[0], stack.spell_path(path, anchor)
    source = quote_word(f"{first}:{path}")
    to_volume = f"run `swarmctl volume create --from {source} {volumes.choose_name(short)}`"
    return (
        f"exists only on {join_names(holders.hostnames)}, so the service could start without its "
        f"files. To use that folder, add the constraint node.hostname=={first}. To use a volume, "
        f"{f'write {escape_dollars(short)}' if anchor == IN_PROJECT else to_volume}."
    )
