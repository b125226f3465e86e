"""Keep a domain on the port of the old version until a task of the new version runs."""

from swarm import api
from swarm.model.services.updates import is_paused, writes_data
from swarm.model.traefik.short_form import list_awaited_ports

_PORT_SUFFIX = ".loadbalancer.server.port"


def keep_serving_port(view: api.ServiceView) -> None:
    """Put the old port into the labels of a view, if its unfinished update replaces that one port.

    The other labels stay new, because another stack may have taken an old domain since.
    """
    service, labels = view.service, view.spec.annotations.labels
    # After a pause, a replica with data keeps the new version.
    runs_old = service.held or (is_paused(service) and not writes_data(view.spec))
    if not (service.stable_revision and (runs_old or view.runs_only_old)):
        return
    old, new = (set(_find_ports(spec).values()) for spec in (view.previous_spec, view.spec))
    if view.stable_domain_ports:
        # After several failed deployments, the previous spec isn't the one that runs.
        old = set(map(str, view.stable_domain_ports))
        new = set(map(str, list_awaited_ports(view.spec)))
    if len(old - new) == len(new - old) == 1:
        keys = [key for key, port in _find_ports(view.spec).items() if port in new - old]
        labels.update(dict.fromkeys(keys, min(old - new)))


def _find_ports(spec: api.ServiceSpec) -> dict[str, str]:
    labels = spec.annotations.labels
    return {key: port for key, port in labels.items() if key.lower().endswith(_PORT_SUFFIX)}
