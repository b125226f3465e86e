"""Find the volume or folder that `volume create --from` names."""

import posixpath

from swarm.manager.core.controlapi import resolve
from swarm.manager.core.controlapi.volume_choices import full_name
from swarm.manager.core.controlapi.volumes import check_volume_name
from swarm.manager.core.errors import ErrorCode, InvalidRequest
from swarm.manager.core.store import View
from swarm.manager.core.volumes import records
from swarm.manager.core.volumes.anonymous import describe_data
from swarm.model.limits import COPY_SOURCE_LENGTH_MAX
from swarm.model.units import join_names
from swarm.model.volumes import is_folder, short_volume_name


def find_source(view: View, reference: str) -> tuple[str, str]:
    """Return the volume's name or the folder's path, and the id of its node.

    `reference` is VOLUME, SERVICE:/PATH, NODE:VOLUME or NODE:/FOLDER. If it names a node, only that
    node checks whether the data exists. Raise InvalidRequest if it is invalid or ambiguous.
    """
    if len(reference) > COPY_SOURCE_LENGTH_MAX or not reference.isprintable():
        raise InvalidRequest(f"A source has up to {COPY_SOURCE_LENGTH_MAX} printable characters.")
    if is_folder(reference):
        raise InvalidRequest(f"Name the folder's node too, as in --from NODE:{reference}.")
    name = full_name(view, reference)
    place, colon, rest = reference.partition(":")
    if ":" in name:
        return _parse_name(view, rest), _find_named_node(view, place, reference)
    if colon and (node := next(iter(view.nodes_by_hostname(place)), None)):
        raise InvalidRequest(
            f"Both a service and a node are named {place}. Use --from {short_volume_name(name)} "
            f"for the volume, or --from {node.id}:{rest} for the folder."
        )
    return name, _find_only_node(view, name)


def _parse_name(view: View, text: str) -> str:
    if not is_folder(text):
        check_volume_name(name := full_name(view, text))
        return name
    path = posixpath.normpath(f"/{text.lstrip('/')}")
    if path == "/":
        raise InvalidRequest("A whole machine can't be copied. Name the folder with the data.")
    return path


def _find_named_node(view: View, place: str, reference: str) -> str:
    # A service's name, such as "db", must not be taken for the start of a node's id.
    if not (view.nodes_by_hostname(place) or view.node(place)):
        raise InvalidRequest(
            f"There is no volume {reference}, and no node {place}. See `swarmctl volume ls` and "
            "`swarmctl node ls`.",
            ErrorCode.NOT_FOUND,
        )
    return resolve.node(view, place).id


def _find_only_node(view: View, name: str) -> str:
    rows = [row for row in records.records_named(view, name) if not row.abandoned]
    node_ids = [row.node_id for row in [*filter(records.holds_data, rows)] or rows]
    node_ids = node_ids or [node.id for node in records.find_unrecorded(view, name)]
    if not node_ids:
        raise InvalidRequest(
            f"The cluster uses no {describe_data(view, name)}. See `swarmctl volume ls`, or name "
            f"its node with --from NODE:{name}.",
            ErrorCode.NOT_FOUND,
        )
    if len(node_ids) > 1:
        nodes = sorted(records.node_name(view, name, node_id) for node_id in node_ids)
        raise InvalidRequest(
            f"There is a {describe_data(view, name)} on {join_names(nodes)}. Choose one with "
            f"--from NODE:{short_volume_name(name)}."
        )
    return node_ids[0]
