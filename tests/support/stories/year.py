"""A shop that is built and deployed every day, and backed up every night."""

from collections import Counter, deque
from hashlib import sha256

from simulator.world.agent_checks import CONFIG_MARK
from simulator.world.containers import JOB_IMAGE
from simulator.world.volumes import Volume
from swarm import api
from swarm.client.operations.data.volumes import remove_volumes
from swarm.manager.core.alerts import problems
from swarm.manager.core.controlapi.images import images
from swarm.manager.core.store.kinds import KINDS
from tests.support.stories.cluster import DAY_S, StoryCluster
from tests.support.stories.commands import new_spec

AWAY = "n3"
_BUILDS_PER_DAY = 10
_CORES = ("swarm.manager", "swarm.worker", "swarm.model")


class Shop:
    """The worker AWAY has an archive's volume. The shop's own database is on the other worker."""

    def __init__(self) -> None:
        self.world = world = StoryCluster(workers=2)
        self.day = 0
        world.add_target("vault", is_default=True)
        world.client.services.create(_new_database("archive", AWAY))

    def pass_day(self) -> None:
        world = self.world
        self.day += 1
        builds = (f"{self.day} {build}".encode() for build in range(_BUILDS_PER_DAY))
        image_ids = [f"sha256:{sha256(build).hexdigest()}" for build in builds]
        for image_id in image_ids:
            image = api.Image(id=image_id, names=["shop"])
            world.commit(images.register(world.store, [image], "ci"))
        world.client.stacks.deploy(self._new_release())
        # Each day's preview has a new name, and an anonymous volume.
        preview = f"preview{self.day}"
        request = api.DeployStackRequest(name=preview, services=[new_spec(f"{preview}_db")])
        world.client.stacks.deploy(request)
        self._wait_until(lambda: self._is_deployed() and self._list_running(f"{preview}_db"))
        world.client.stacks.remove(preview)
        world.wait(2)
        # Nothing expires, so the shop's CI deletes the volume and the builds that it didn't deploy.
        world.commit(images.prune(world.store, False, "ci", image_ids[:-1]).transaction)
        listed = world.client.volumes.list().volumes
        remove_volumes(world.client, [one for one in listed if one.owner.name == preview])
        uploads = world.repositories.history
        uploads.clear()
        # The report runs at midnight, and the backups are due before the morning.
        world.skip_time(DAY_S - world.manager_machine.manager.now_ns() / 1e9 % DAY_S)
        world.wait(4)
        world.skip_time(DAY_S / 3)
        self._wait_until(lambda: any("shop_db" in one.volume_by_name for one in uploads))
        world.wait_for_rest()

    def _new_release(self) -> api.DeployStackRequest:
        web, report = new_spec("shop_web", "pair"), new_spec("shop_report", "job")
        web.task.container.image, report.task.container.image = "shop", JOB_IMAGE
        web.update.monitor_ns = 1
        web.endpoint.ports.add(target_port=80, published_port=80)
        web.task.container.configs.add(config_name="shop_page").file.name = f"/{self.day}"
        page = api.ConfigSpec(annotations=api.Annotations(name="shop_page"))
        page.data = CONFIG_MARK + str(self.day).encode()
        services = [web, report, _new_database("shop_db", "n2")]
        return api.DeployStackRequest(name="shop", services=services, configs=[page])

    def _is_deployed(self) -> bool:
        web = self.world.store.service_by_name("shop_web")
        return [task.revision for task in self._list_running("shop_web")] == [web.revision] * 2

    def _wait_until(self, condition) -> None:
        end = self.world.now + 60
        while not condition():
            assert self.world.now < end, f"day {self.day}: {self.list_problems()}"
            self.world.wait(0.5)

    def _list_running(self, name: str) -> list[api.Task]:
        tasks = self.world.store.tasks_of_service(self.world.store.service_by_name(name).id)
        return [t for t in tasks if t.status.state == t.desired_state == api.TASK_STATE_RUNNING]

    def open_data(self, name: str) -> Volume | None:
        (task,) = self._list_running(name)
        return self.world.open_data(task)

    def list_problems(self) -> list[api.Problem]:
        store, now_ns = self.world.store, self.world.manager_machine.manager.now_ns()
        found = problems.problems_of_cluster(store, now_ns)
        for node in store.nodes():
            found += problems.problems_of_node(store, node)
        for service in store.services():
            found += problems.problems_of_service(store, service, now_ns)
        return found

    def measure_state(self) -> Counter[str]:
        """Return the sizes of what the nodes store, and of the collections in their cores."""
        rows = [row for kind in KINDS for row in self.world.store.rows(kind.row_type)]
        sizes = Counter({"store rows": len(rows), "store bytes": sum(r.ByteSize() for r in rows)})
        _count_entries(self.world.manager_machine.manager.core, "", sizes, set())
        for machine in self.world.machines.values():
            sizes["agent rows"] += len(machine.agent.rows)
            sizes["agent bytes"] += sum(map(len, machine.agent.rows.values()))
            sizes["generations"] += len(machine.containers.store.folders)
            sizes["containers"] += len(machine.containers.by_task)
            sizes["volumes"] += len([*machine.containers.store.list_volumes()])
            _count_entries(machine.agent.core, "", sizes, set())
        return sizes


def _new_database(name: str, node_id: str) -> api.ServiceSpec:
    spec = new_spec(name, mount=name)
    spec.task.placement.constraints.append(f"node.id=={node_id}")
    return spec


def _count_entries(value: object, name: str, sizes: Counter[str], seen: set[int]) -> None:
    """Count the entries of all collections below a value, each under its "Class.attribute"."""
    if id(value) in seen:
        return
    seen.add(id(value))
    if isinstance(value, dict | list | set | deque):
        sizes[name] += len(value)
        for item in value.values() if isinstance(value, dict) else value:
            _count_entries(item, name, sizes, seen)
    elif any(kind.__module__.startswith(_CORES) for kind in type(value).__mro__):
        for key in (*getattr(value, "__dict__", ()), *getattr(value, "__slots__", ())):
            _count_entries(getattr(value, key, None), f"{type(value).__name__}.{key}", sizes, seen)
