"""Service and ServiceSpec."""

from __future__ import annotations

from collections.abc import Iterable

from swarm import api
from swarm.model.docker.container import container_from_json, container_to_json
from swarm.model.docker.json_values import (
    ApiError,
    Json,
    float32,
    get_int,
    get_map,
    get_object,
    get_objects,
    get_text,
    get_texts,
    map_to_json,
    meta_to_json,
    reject_keys,
    rfc3339_nano,
    without_empty,
)
from swarm.model.docker.words import (
    ENDPOINT_MODE,
    FAILURE_ACTION,
    PROTOCOL,
    PUBLISH_MODE,
    RESTART_CONDITION,
    UPDATE_ORDER,
    UPDATE_STATE,
)
from swarm.model.modes import is_job


def service_to_json(view: api.ServiceView, *, with_status: bool = False) -> Json:
    """Return Docker's Service object. `with_status` adds the task counts."""
    service = view.service
    shown: Json = {"ID": service.id} | meta_to_json(service.meta)
    shown["Spec"] = service_spec_to_json(view.spec)
    if view.HasField("previous_spec"):
        shown["PreviousSpec"] = service_spec_to_json(view.previous_spec)
    shown["Endpoint"] = _endpoint_to_json(view)
    if service.HasField("quarantine"):
        # A paused update makes Docker's clients show the reason and stop waiting.
        shown["UpdateStatus"] = {
            "State": UPDATE_STATE.name_of(api.UPDATE_STATE_PAUSED),
            "StartedAt": rfc3339_nano(service.quarantine.since_ns),
            "Message": service.quarantine.reason,
        }
    elif service.update.state:
        shown["UpdateStatus"] = _update_status_to_json(service.update)
    if is_job(view.spec):
        shown["JobStatus"] = {
            "JobIteration": job_iteration(service.task_revision),
            "LastExecution": rfc3339_nano(view.spec_created_at_ns),
        }
    if with_status:
        shown["ServiceStatus"] = {
            "RunningTasks": view.running_tasks,
            "DesiredTasks": view.desired_tasks,
            "CompletedTasks": view.completed_tasks,
        }
    return shown


def job_iteration(task_revision: int) -> Json:
    """Return a job's iteration number, which every update of the job increases."""
    return {"Index": task_revision - 1}


def _update_status_to_json(status: api.UpdateStatus) -> Json:
    shown: Json = {"State": UPDATE_STATE.name_of(status.state)}
    if status.started_at_ns:
        shown["StartedAt"] = rfc3339_nano(status.started_at_ns)
    if status.completed_at_ns:
        shown["CompletedAt"] = rfc3339_nano(status.completed_at_ns)
    return shown | {"Message": status.message}


def _endpoint_to_json(view: api.ServiceView) -> Json:
    if not view.service.ports:
        return {"Spec": {}}
    return {
        "Spec": _endpoint_spec_to_json(view.spec.endpoint),
        "Ports": ports_to_json(view.service.ports),
    }


def service_spec_to_json(spec: api.ServiceSpec) -> Json:
    shown: Json = {
        "Name": spec.annotations.name,
        "Labels": map_to_json(spec.annotations.labels),
        "TaskTemplate": task_spec_to_json(spec.task) | {"Runtime": "container"},
        "Mode": _mode_to_json(spec),
    }
    if spec.HasField("update"):
        shown["UpdateConfig"] = _update_to_json(spec.update)
    if spec.HasField("rollback"):
        shown["RollbackConfig"] = _update_to_json(spec.rollback)
    if spec.HasField("endpoint"):
        shown["EndpointSpec"] = _endpoint_spec_to_json(spec.endpoint)
    return shown


def service_spec_from_json(source: Json) -> api.ServiceSpec:
    """Raises ApiError."""
    reject_keys(source, ("Networks",))
    spec = api.ServiceSpec(
        annotations=api.Annotations(
            name=get_text(source, "Name"), labels=get_map(source, "Labels")
        ),
        task=task_spec_from_json(get_object(source, "TaskTemplate") or {}),
    )
    _mode_from_json(get_object(source, "Mode") or {}, spec)
    update = get_object(source, "UpdateConfig")
    if update is not None:
        spec.update.CopyFrom(_update_from_json(update))
    rollback = get_object(source, "RollbackConfig")
    if rollback is not None:
        spec.rollback.CopyFrom(_update_from_json(rollback))
    endpoint = get_object(source, "EndpointSpec")
    if endpoint is not None:
        spec.endpoint.CopyFrom(
            api.EndpointSpec(
                mode=ENDPOINT_MODE.value_of(get_text(endpoint, "Mode"), api.ENDPOINT_MODE_VIP),
                ports=[_port_from_json(port) for port in get_objects(endpoint, "Ports")],
            )
        )
    return spec


def _mode_to_json(spec: api.ServiceSpec) -> Json:
    match spec.WhichOneof("mode"):
        case "global_service":
            return {"Global": {}}
        case "replicated_job":
            job = spec.replicated_job
            return {
                "ReplicatedJob": {
                    "MaxConcurrent": job.max_concurrent,
                    "TotalCompletions": job.total_completions,
                }
            }
        case "global_job":
            return {"GlobalJob": {}}
        case _:
            return {"Replicated": {"Replicas": spec.replicated.replicas}}


def _mode_from_json(source: Json, spec: api.ServiceSpec) -> None:
    given = [key for key in source if source[key] is not None]
    if len(given) > 1:
        raise ApiError(f"Mode must be one of {', '.join(given)}")
    mode = given[0] if given else "Replicated"
    fields = get_object(source, mode) or {}
    match mode.lower():  # as Go reads keys: the client for Python writes small letters
        case "replicated":
            replicas = 1 if fields.get("Replicas") is None else get_int(fields, "Replicas")
            spec.replicated.CopyFrom(api.ReplicatedService(replicas=replicas))
        case "global":
            spec.global_service.CopyFrom(api.GlobalService())
        case "replicatedjob":
            concurrent = get_int(fields, "MaxConcurrent") or 1
            total = get_int(fields, "TotalCompletions") or concurrent
            job = api.ReplicatedJob(max_concurrent=concurrent, total_completions=total)
            spec.replicated_job.CopyFrom(job)
        case "globaljob":
            spec.global_job.CopyFrom(api.GlobalJob())
        case _:
            raise ApiError(f'invalid Mode: "{mode}"')


def task_spec_to_json(task: api.TaskSpec) -> Json:
    """TaskTemplate of a service, Spec of a task."""
    shown: Json = {"ContainerSpec": container_to_json(task.container)}
    if task.HasField("resources"):
        shown["Resources"] = _requirements_to_json(task.resources)
    if task.HasField("restart"):
        shown["RestartPolicy"] = _restart_to_json(task.restart)
    if task.HasField("placement"):
        shown["Placement"] = _placement_to_json(task.placement)
    if task.HasField("log_driver"):
        shown["LogDriver"] = without_empty(
            {"Name": task.log_driver.name, "Options": map_to_json(task.log_driver.options) or None}
        )
    shown["ForceUpdate"] = task.force_update
    return shown


def task_spec_from_json(source: Json) -> api.TaskSpec:
    """Raises ApiError."""
    reject_keys(source, ("Networks", "PluginSpec", "NetworkAttachmentSpec"))
    if get_text(source, "Runtime") not in ("", "container"):
        raise ApiError(f"Runtime {source['Runtime']} is not supported yet")
    task = api.TaskSpec(
        container=container_from_json(get_object(source, "ContainerSpec") or {}),
        force_update=get_int(source, "ForceUpdate"),
    )
    resources = get_object(source, "Resources")
    if resources is not None:
        task.resources.CopyFrom(_requirements_from_json(resources))
    restart = get_object(source, "RestartPolicy")
    if restart is not None:
        task.restart.CopyFrom(_restart_from_json(restart))
    placement = get_object(source, "Placement")
    if placement is not None:
        task.placement.CopyFrom(_placement_from_json(placement))
    driver = get_object(source, "LogDriver")
    if driver is not None:
        task.log_driver.CopyFrom(
            api.LogDriver(name=get_text(driver, "Name"), options=get_map(driver, "Options"))
        )
    return task


def _requirements_to_json(requirements: api.ResourceRequirements) -> Json:
    shown: Json = {}
    if requirements.HasField("limits") or requirements.pids_limit:
        limits = _resources_to_json(requirements.limits)
        shown["Limits"] = limits | without_empty({"Pids": requirements.pids_limit})
    if requirements.HasField("reservations"):
        shown["Reservations"] = _resources_to_json(requirements.reservations)
    if requirements.HasField("swap_bytes"):
        shown["SwapBytes"] = requirements.swap_bytes
    if requirements.HasField("memory_swappiness"):
        shown["MemorySwappiness"] = requirements.memory_swappiness
    return shown


def _requirements_from_json(source: Json) -> api.ResourceRequirements:
    requirements = api.ResourceRequirements()
    limits = get_object(source, "Limits")
    if limits is not None:
        requirements.limits.CopyFrom(_resources_from_json(limits))
        requirements.pids_limit = get_int(limits, "Pids")
    reservations = get_object(source, "Reservations")
    if reservations is not None:
        requirements.reservations.CopyFrom(_resources_from_json(reservations))
    if source.get("SwapBytes") is not None:
        requirements.swap_bytes = get_int(source, "SwapBytes", low=-1)
    if source.get("MemorySwappiness") is not None:
        requirements.memory_swappiness = get_int(source, "MemorySwappiness")
    return requirements


def _resources_to_json(resources: api.Resources) -> Json:
    return without_empty(
        {
            "NanoCPUs": resources.nano_cpus,
            "MemoryBytes": resources.memory_bytes,
            "GenericResources": generic_to_json(resources.generic),
        }
    )


def generic_to_json(resources: Iterable[api.GenericResource]) -> list[Json]:
    """A count is one discrete resource, names are one named resource each."""
    shown: list[Json] = []
    for resource in resources:
        if resource.names:
            shown += [
                {"NamedResourceSpec": {"Kind": resource.kind, "Value": name}}
                for name in resource.names
            ]
        else:
            spec = {"Kind": resource.kind, "Value": resource.count}
            shown.append({"DiscreteResourceSpec": spec})
    return shown


def _resources_from_json(source: Json) -> api.Resources:
    return api.Resources(
        nano_cpus=get_int(source, "NanoCPUs"),
        memory_bytes=get_int(source, "MemoryBytes"),
        generic=_generic_from_json(get_objects(source, "GenericResources")),
    )


def _generic_from_json(items: Iterable[Json]) -> list[api.GenericResource]:
    counted: list[api.GenericResource] = []
    named: dict[str, api.GenericResource] = {}
    for item in items:
        discrete = get_object(item, "DiscreteResourceSpec")
        name = get_object(item, "NamedResourceSpec")
        if discrete is not None:
            kind, count = get_text(discrete, "Kind"), get_int(discrete, "Value")
            counted.append(api.GenericResource(kind=kind, count=count))
        elif name is not None:
            kind = get_text(name, "Kind")
            named.setdefault(kind, api.GenericResource(kind=kind))
            named[kind].names.append(get_text(name, "Value"))
    return [*named.values(), *counted]


def _restart_to_json(policy: api.RestartPolicy) -> Json:
    shown: Json = {"Condition": RESTART_CONDITION.name_of(policy.condition)}
    if policy.HasField("delay_ns"):
        shown["Delay"] = policy.delay_ns
    shown["MaxAttempts"] = policy.max_attempts
    return shown | without_empty({"Window": policy.window_ns})


def _restart_from_json(source: Json) -> api.RestartPolicy:
    policy = api.RestartPolicy(
        condition=RESTART_CONDITION.value_of(
            get_text(source, "Condition"), api.RESTART_CONDITION_ANY
        ),
        max_attempts=get_int(source, "MaxAttempts"),
        window_ns=get_int(source, "Window"),
    )
    if source.get("Delay") is not None:
        policy.delay_ns = get_int(source, "Delay")
    return policy


def _placement_to_json(placement: api.Placement) -> Json:
    return without_empty(
        {
            "Constraints": list(placement.constraints),
            "Preferences": [
                {"Spread": {"SpreadDescriptor": preference.spread_descriptor}}
                for preference in placement.preferences
            ],
            "MaxReplicas": placement.max_replicas_per_node,
            "Platforms": [
                without_empty({"Architecture": p.architecture, "OS": p.os})
                for p in placement.platforms
            ],
        }
    )


def _placement_from_json(source: Json) -> api.Placement:
    spreads = [get_object(item, "Spread") or {} for item in get_objects(source, "Preferences")]
    return api.Placement(
        constraints=get_texts(source, "Constraints"),
        preferences=[
            api.PlacementPreference(spread_descriptor=get_text(spread, "SpreadDescriptor"))
            for spread in spreads
        ],
        max_replicas_per_node=get_int(source, "MaxReplicas"),
        platforms=[
            api.Platform(architecture=get_text(item, "Architecture"), os=get_text(item, "OS"))
            for item in get_objects(source, "Platforms")
        ],
    )


def _update_to_json(config: api.UpdateConfig) -> Json:
    shown: Json = {"Parallelism": config.parallelism}
    if config.delay_ns:
        shown["Delay"] = config.delay_ns
    shown["FailureAction"] = FAILURE_ACTION.name_of(config.failure_action)
    if config.HasField("monitor_ns"):
        shown["Monitor"] = config.monitor_ns
    shown["MaxFailureRatio"] = float32(config.max_failure_ratio)
    shown["Order"] = UPDATE_ORDER.name_of(config.order)
    return shown


def _update_from_json(source: Json) -> api.UpdateConfig:
    ratio = source.get("MaxFailureRatio") or 0
    if isinstance(ratio, bool) or not isinstance(ratio, int | float):
        raise ApiError("MaxFailureRatio must be a number")
    action = get_text(source, "FailureAction")
    config = api.UpdateConfig(
        parallelism=get_int(source, "Parallelism"),
        delay_ns=get_int(source, "Delay"),
        failure_action=FAILURE_ACTION.value_of(action, api.UPDATE_FAILURE_ACTION_PAUSE),
        max_failure_ratio=ratio,
        order=UPDATE_ORDER.value_of(get_text(source, "Order"), api.UPDATE_ORDER_STOP_FIRST),
    )
    if source.get("Monitor") is not None:
        config.monitor_ns = get_int(source, "Monitor")
    return config


def _endpoint_spec_to_json(endpoint: api.EndpointSpec) -> Json:
    shown: Json = {"Mode": ENDPOINT_MODE.name_of(endpoint.mode)}
    return shown | without_empty({"Ports": ports_to_json(endpoint.ports)})


def ports_to_json(ports: Iterable[api.PortConfig]) -> list[Json]:
    return [
        without_empty(
            {
                "Name": port.name,
                "Protocol": PROTOCOL.name_of(port.protocol),
                "TargetPort": port.target_port,
                "PublishedPort": port.published_port,
                "PublishMode": PUBLISH_MODE.name_of(port.publish_mode),
            }
        )
        for port in ports
    ]


def _port_from_json(source: Json) -> api.PortConfig:
    return api.PortConfig(
        name=get_text(source, "Name"),
        protocol=PROTOCOL.value_of(get_text(source, "Protocol"), api.PROTOCOL_TCP),
        target_port=get_int(source, "TargetPort"),
        published_port=get_int(source, "PublishedPort"),
        publish_mode=PUBLISH_MODE.value_of(
            get_text(source, "PublishMode"), api.PUBLISH_MODE_INGRESS
        ),
    )
