"""Convert services and service specs to and from Docker's JSON format."""

from __future__ import annotations

from collections.abc import Iterable

from swarm import api
from swarm.model.docker.codec import from_json, to_json
from swarm.model.docker.enum_names import DOMAIN_PROTOCOL, UPDATE_STATE
from swarm.model.docker.json_values import (
    ApiError,
    Json,
    get_object,
    get_objects,
    get_text,
    meta_to_json,
    rfc3339_nano,
    without_empty,
)
from swarm.model.networks.domains import location_of
from swarm.model.services import defaults
from swarm.model.services.modes import is_job
from swarm.model.services.schedules import is_scheduled
from swarm.model.services.updates import awaits_promotion

_MODES = ("replicated", "global", "replicatedjob", "globaljob")


def service_to_json(view: api.ServiceView, *, with_status: bool = False) -> Json:
    """Return Docker's Service object. `with_status` adds the task counts."""
    service = view.service
    shown: Json = {"ID": service.id} | meta_to_json(service.meta)
    shown["Spec"] = service_spec_to_json(view.spec)
    # Always include EndpointSpec, because proxies read the endpoint mode from it.
    shown["Spec"].setdefault("EndpointSpec", to_json(view.spec.endpoint))
    if view.HasField("previous_spec"):
        shown["PreviousSpec"] = service_spec_to_json(view.previous_spec)
    if service.scaled_replicas:
        # Docker's client waits for this many tasks. Auto-updaters compare the two specs.
        is_unchanged = view.previous_spec == view.spec
        for key in ("Spec", "PreviousSpec") if is_unchanged else ("Spec",):
            shown[key]["Mode"]["Replicated"]["Replicas"] = service.scaled_replicas
    shown["Endpoint"] = _endpoint_to_json(view)
    if service.HasField("quarantine"):
        # Docker has no concept of a quarantined service. Report a paused update instead, so that
        # Docker's CLI shows the error and stops waiting.
        shown["UpdateStatus"] = {
            "State": UPDATE_STATE.name_of(api.UPDATE_STATE_PAUSED),
            "StartedAt": rfc3339_nano(service.quarantine.since_ns),
            "Message": service.quarantine.reason,
        }
    elif service.update.state:
        shown["UpdateStatus"] = _update_status_to_json(service.update)
        if awaits_promotion(service):
            # Docker's CLI then shows the message, and doesn't wait forever.
            shown["UpdateStatus"]["State"] = UPDATE_STATE.name_of(api.UPDATE_STATE_PAUSED)
    if is_job(view.spec):
        shown["JobStatus"] = _job_status_to_json(view)
    if with_status:
        shown["ServiceStatus"] = {
            "RunningTasks": view.running_tasks,
            "DesiredTasks": view.desired_tasks,
            "CompletedTasks": view.completed_tasks,
        }
    return shown


def _job_status_to_json(view: api.ServiceView) -> Json:
    service = view.service
    shown: Json = {"JobIteration": job_iteration(service.task_revision, service.run.number)}
    if ran_ns := service.run.started_at_ns if is_scheduled(service) else view.spec_created_at_ns:
        shown["LastExecution"] = rfc3339_nano(ran_ns)
    return shown


def job_iteration(task_revision: int, run: int) -> Json:
    """Return Docker's JobIteration, a counter that increases each time the job runs again."""
    return {"Index": task_revision - 1 + run}


def _update_status_to_json(status: api.UpdateStatus) -> Json:
    shown: Json = {"State": UPDATE_STATE.name_of(status.state)}
    if status.started_at_ns:
        shown["StartedAt"] = rfc3339_nano(status.started_at_ns)
    if status.completed_at_ns:
        shown["CompletedAt"] = rfc3339_nano(status.completed_at_ns)
    return shown | {"Message": status.message}


def _endpoint_to_json(view: api.ServiceView) -> Json:
    virtual_ips = [
        {"NetworkID": one.network_id, "Addr": one.address} for one in view.service.addresses
    ]
    shown = without_empty({"Ports": ports_to_json(view.service.ports), "VirtualIPs": virtual_ips})
    return {"Spec": to_json(view.spec.endpoint) if shown else {}} | shown


def ports_to_json(ports: Iterable[api.PortConfig]) -> list[Json]:
    return [to_json(port) for port in ports]


def service_spec_to_json(spec: api.ServiceSpec) -> Json:
    shown = to_json(spec)
    shown.setdefault("Mode", {"Replicated": to_json(spec.replicated)})
    for key, config in (("UpdateConfig", spec.update), ("RollbackConfig", spec.rollback)):
        if key in shown and not config.HasField("order") and spec.domains:
            del shown[key]["Order"]  # A client would send Docker's default back as its own choice.
    if spec.domains:
        shown["Domains"] = {location_of(one): _domain_to_json(one) for one in spec.domains}
    return shown


def _domain_to_json(domain: api.Domain) -> Json:
    """Return a domain without its passwords. Docker has no such field, so clients can't set it."""
    return without_empty(
        {
            "Port": domain.port,
            "StripPath": domain.strip_path,
            "Open": domain.open,
            "Redirect": domain.redirect,
            "Protocol": DOMAIN_PROTOCOL.name_of(domain.protocol) if domain.protocol else "",
            "Users": sorted(domain.passwords),
            "Allow": list(domain.allow),
            "Middlewares": list(domain.middlewares),
        }
    )


def readable_spec_to_json(spec: api.ServiceSpec) -> Json:
    """Return a spec's JSON for diffs and other text output, with network names instead of IDs."""
    shown = service_spec_to_json(spec)
    for index, joined in enumerate(spec.task.networks):
        shown["TaskTemplate"]["Networks"][index]["Target"] = (
            joined.network_name or joined.network_id
        )
    return shown


def service_spec_from_json(source: Json) -> api.ServiceSpec:
    """Parse Docker's ServiceSpec JSON and apply the service mode's defaults, or raise ApiError."""
    modes = [key for key, value in (get_object(source, "Mode") or {}).items() if value is not None]
    if len(modes) > 1:
        raise ApiError(f"Mode must be one of {', '.join(modes)}")
    if modes and modes[0].lower() not in _MODES:
        raise ApiError(f'invalid Mode: "{modes[0]}"')
    spec = from_json(api.ServiceSpec, source)
    for key, config in (("UpdateConfig", spec.update), ("RollbackConfig", spec.rollback)):
        if config.HasField("order") and not get_text(get_object(source, key) or {}, "Order"):
            config.ClearField("order")
    if not spec.task.container.privileges.ByteSize():
        # Docker's CLI always sends this object. An empty one must not count as a change.
        spec.task.container.ClearField("privileges")
    if spec.task.log_driver.options and not spec.task.log_driver.name:
        spec.task.log_driver.name = defaults.LOG_DRIVER
    if not spec.task.networks:
        # Clients older than API 1.44 may send the networks outside the task template.
        spec.task.networks.extend(
            from_json(api.NetworkReference, one) for one in get_objects(source, "Networks")
        )
    if not modes:
        spec.replicated.replicas = defaults.REPLICAS
    elif spec.HasField("replicated_job"):
        job = spec.replicated_job
        job.max_concurrent = job.max_concurrent or 1
        job.total_completions = job.total_completions or job.max_concurrent
    return spec
