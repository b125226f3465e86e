"""The /system/df endpoint. Its sizes are those of `swarmctl system df`, added up over the nodes."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Callable, Sequence

from swarm import api
from swarm.client.operations.container_lookup import list_containers
from swarm.client.operations.data.volumes import list_volumes
from swarm.client.operations.system import reclaimable_bytes
from swarm.gateways.engine_api.containers.listing import summarize_containers
from swarm.gateways.engine_api.images import image_summary
from swarm.gateways.engine_api.protocol import Request, Route
from swarm.model.docker.json_values import Json
from swarm.model.docker.volume import volume_to_json
from swarm.model.images.reference import display_image

# Docker's API uses -1 for a size that wasn't measured.
_UNKNOWN = -1


def _report_disk_usage(request: Request) -> Json:
    client = request.client
    measured = [item for usage in client.nodes.measure_disks() for item in usage.items]
    items = {kind: [i for i in measured if i.kind == kind] for kind in api.DiskItemKind.values()}
    images, containers, volumes, caches = (
        items[api.DISK_ITEM_KIND_IMAGE],
        items[api.DISK_ITEM_KIND_CONTAINER],
        items[api.DISK_ITEM_KIND_VOLUME],
        items[api.DISK_ITEM_KIND_BUILD_CACHE],
    )
    bytes_by_id = _sum_sizes(containers, lambda item: item.id)
    container_rows = [
        shown | {"SizeRw": bytes_by_id[shown["Id"]]}
        for shown in summarize_containers(client, list_containers(client, with_tasks=True))
    ]
    image_rows = _images_to_json(client.images.list(), images, container_rows)
    volume_rows = _volumes_to_json(list_volumes(client)[0], volumes, container_rows)
    cache_rows: list[Json] = [
        {"ID": f"cache{number}", "Type": "regular", "Size": item.size_bytes, "InUse": False}
        for number, item in enumerate(caches, 1)
    ]
    return {
        "LayersSize": sum(item.size_bytes for item in images),
        "Images": image_rows,
        "Containers": container_rows,
        "Volumes": volume_rows,
        "BuildCache": cache_rows,
        # Clients of API 1.52 and later read the following keys instead of the ones above.
        "ImageUsage": _sum_usage(image_rows, images, lambda row: row["Containers"]),
        "ContainerUsage": _sum_usage(container_rows, containers, lambda r: r["State"] == "running"),
        "VolumeUsage": _sum_usage(volume_rows, volumes, lambda row: row["UsageData"]["RefCount"]),
        "BuildCacheUsage": _sum_usage(cache_rows, caches, lambda row: row["InUse"]),
    }


def _sum_usage(
    rows: Sequence[Json], items: Sequence[api.DiskItem], is_active: Callable[[Json], object]
) -> Json:
    return {
        "TotalCount": len(rows),
        "ActiveCount": sum(1 for row in rows if is_active(row)),
        "TotalSize": sum(item.size_bytes for item in items),
        "Reclaimable": reclaimable_bytes(items),
        "Items": rows,
    }


def _sum_sizes(items: Sequence[api.DiskItem], key: Callable[[api.DiskItem], str]) -> Counter[str]:
    sizes = Counter[str]()
    for item in items:
        sizes[key(item)] += item.size_bytes
    return sizes


def _images_to_json(
    stored: Sequence[api.Image], items: Sequence[api.DiskItem], containers: Sequence[Json]
) -> list[Json]:
    """Describe the cluster's images, and those that nodes have pulled for themselves."""
    users = Counter(shown["ImageID"] for shown in containers)
    image_by_id = {image.id: image for image in stored}
    copies: defaultdict[str, list[api.DiskItem]] = defaultdict(list)
    for item in items:
        names = [display_image(item.name)] if item.name else []
        image_by_id.setdefault(item.id, api.Image(id=item.id, config_digest=item.id, names=names))
        copies[item.id].append(item)
    return [
        image_summary([(image, name) for name in image.names or [""]])
        | {
            "Containers": users[image.config_digest] or int(any(c.in_use for c in copies[key])),
            "Size": sum(copy.size_bytes for copy in copies[key]),
            "SharedSize": sum(copy.shared_bytes for copy in copies[key]),
        }
        for key, image in image_by_id.items()
    ]


def _volumes_to_json(
    volumes: Sequence[api.Volume], items: Sequence[api.DiskItem], containers: Sequence[Json]
) -> list[Json]:
    users = Counter(mount.get("Name") for shown in containers for mount in shown["Mounts"])
    bytes_by_name = _sum_sizes(items, lambda item: item.name)
    return [
        volume_to_json(volume)
        | {
            "UsageData": {
                "Size": bytes_by_name.get(name, _UNKNOWN),
                "RefCount": users[name] or int(volume.in_use),
            }
        }
        for name, volume in {volume.name: volume for volume in volumes}.items()
    ]


ROUTES = (Route("GET", "/system/df", _report_disk_usage),)
