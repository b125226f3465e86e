"""A test cluster with a real store and reconciler, simulated workers and a manual clock."""

import random
from collections import Counter
from collections.abc import Callable, Sequence

from swarm import api
from swarm.manager.core.allocator.addresses import pick_node_number
from swarm.manager.core.allocator.revision import next_revision
from swarm.manager.core.consensus.raft import Role, Status
from swarm.manager.core.controlapi.services import service as validate
from swarm.manager.core.datasets.sole_writers import record_switch_off
from swarm.manager.core.leader.reconciler import Budget, Reconciler, ReconcilerOutput
from swarm.manager.core.orchestrator.updates.depends_on import begin_wait, must_wait
from swarm.manager.core.quarantine import Failure
from swarm.manager.core.store import Draft, RandomIds, Store, StoreChange
from swarm.model.cluster.scale import Scale
from swarm.model.messages import copy_with
from swarm.model.services.tasks import is_desired_running, is_terminal

GIB = 1 << 30
CPU = 1_000_000_000
SECOND = 1_000_000_000


class SmallCluster:
    """A cluster for test scenarios. Names such as "a" or "web" also serve as object ids."""

    # If False, a new node counts as having reported an empty disk.
    reports_data = False

    def __init__(self, seed: int = 1, **budget: int) -> None:
        self.store = Store(check_mutation=True)
        self.ids = RandomIds(random.Random(seed).getrandbits)
        self.budget = Budget(**budget)
        self.index = 0
        self.term = 1
        self.now = 1_000.0
        # The offset of the wall clock, used to simulate clock jumps.
        self.clock_set_s = 0.0
        self.silent: set[str] = set()
        # Maps a service name to the local folders that its tasks report.
        self.unnamed_data: dict[str, list[str]] = {}
        self.notices: list[str] = []
        # The quarantine would hide exceptions, so they are raised unless a test expects them.
        self.expects_failures = False
        self.failures: list[Failure] = []
        self.largest_proposal = 0
        # These are called with the changes of each log entry.
        self.followers: list[Callable[[Sequence[StoreChange]], None]] = []
        # If True, proposals stay in flight until `deliver` or `drop` is called.
        self.slow = False
        self.in_flight: list[list[api.Transaction]] = []
        self.propose(
            lambda draft: draft.create(
                api.Cluster(id="cluster", spec=api.ClusterSpec(task_history_limit=5))
            )
        )
        self.fail_over()

    # Time and the log

    @property
    def now_ns(self) -> int:
        return int((self.now + self.clock_set_s) * SECOND) + 1_700_000_000 * SECOND

    def fail_over(self, scale: Scale | None = None) -> None:
        """Simulate a leader change by starting a new reconciler from the store."""
        self.term += 1
        self.slow, self.in_flight = False, []
        self.reconciler = Reconciler(self.ids, self._raft_status, self.budget, scale)
        self.reconciler.start(self.store, self.now)

    def _raft_status(self) -> Status:
        return Status(1, Role.LEADER, self.term, 1, 1, 0, 9, 9, 9, api.ConfState(voters=[1]), {})

    def apply(self, transactions: list[api.Transaction], only_in_term: int = 0):
        self.index += 1
        payload = api.LogPayload(
            proposed_at_ns=self.now_ns, only_in_term=only_in_term, transactions=transactions
        )
        applied = self.store.apply(self.index, self.term, payload)
        for follow in self.followers:
            follow(applied.changes)
        return applied

    def propose(self, write: Callable[[Draft], None]) -> None:
        """Commit a change as if a user had requested it."""
        draft = Draft(self.store)
        write(draft)
        applied = self.apply(draft.transactions("user"))
        assert [v.code for v in applied.results] == [api.RESULT_OK] * len(applied.results)
        if hasattr(self, "reconciler"):
            self.commit(self.handle(applied.changes))

    def handle(self, changes=()) -> ReconcilerOutput:
        output = self.reconciler.handle(changes, self.store, self.now, self.now_ns)
        self.notices += output.notices
        self.failures += output.failures
        if output.failures and not self.expects_failures:
            raise AssertionError(output.failures[0].reason) from output.failures[0].error
        return output

    def commit(self, output: ReconcilerOutput) -> int:
        """Apply the reconciler's proposals and feed the changes back until it is idle."""
        proposals = idle = 0
        if self.slow and output.proposals:
            self.in_flight += output.proposals
            return 0
        while output.proposals or output.next_wakeup == self.now:
            entries = output.proposals
            output = ReconcilerOutput()
            for transactions in entries:
                proposals += 1
                changes = sum(len(t.changes) for t in transactions)
                self.largest_proposal = max(self.largest_proposal, changes)
                applied = self.apply(transactions, self.term)
                self.reconciler.proposal_done(transactions, applied.results, self.store)
                output = self.handle(applied.changes)
            if not entries:
                output = self.handle()
            idle = 0 if entries else idle + 1
            assert proposals < 10_000, "the reconciler does not come to rest"
            assert idle < 300, "the reconciler has nothing to do, and does not come to rest"
        return proposals

    def deliver(self) -> None:
        """Apply the proposals that were held in flight."""
        self.slow = False
        entries, self.in_flight = self.in_flight, []
        for transactions in entries:
            applied = self.apply(transactions, self.term)
            self.reconciler.proposal_done(transactions, applied.results, self.store)
            self.commit(self.handle(applied.changes))
        self.run()

    def drop(self) -> None:
        """Discard the proposals that were held in flight."""
        self.slow = False
        entries, self.in_flight = self.in_flight, []
        for transactions in entries:
            self.reconciler.proposal_done(transactions, None, self.store)
        self.run()

    def run(self) -> int:
        """Run the reconciler until it is idle and return the number of proposals."""
        return self.commit(self.handle())

    def pass_time(self, seconds: float) -> None:
        """Advance the clock while sending heartbeats, firing timers and running workers."""
        end = self.now + seconds
        while self.now < end:
            for node in self.store.nodes():
                if node.id not in self.silent:
                    self.reconciler.record_heartbeat(api.NodeHeartbeat(node_id=node.id), self.now)
            self.obey()
            self.now = min(end, self.now + 0.5)
        self.obey()

    # Nodes

    def add_node(self, name: str, cpus: float = 4, memory: int = 8 * GIB, **labels: str) -> None:
        spec = api.NodeSpec(
            annotations=api.Annotations(labels=labels), availability=api.NODE_AVAILABILITY_ACTIVE
        )
        resources = api.Resources(nano_cpus=int(cpus * CPU), memory_bytes=memory)
        description = api.NodeDescription(hostname=name, resources=resources)
        number = pick_node_number(self.store, name)
        node = api.Node(id=name, spec=spec, description=description, number=number)
        if not self.reports_data:
            node.reported_incarnation = self.store.incarnation
        self.propose(lambda draft: draft.create(node))
        self.revive(name)

    def revive(self, name: str) -> None:
        self.silent.discard(name)
        self.reconciler.record_heartbeat(api.NodeHeartbeat(node_id=name), self.now)
        self.run()
        assert self.slow or self.store.node(name).status.state == api.NODE_STATE_READY

    def say_goodbye(self, name: str) -> None:
        self.silent.add(name)
        self.reconciler.record_heartbeat(api.NodeHeartbeat(node_id=name, goodbye=True), self.now)
        self.run()

    def announce_shutdown(self, name: str) -> None:
        kind, block = api.CONDITION_KIND_SHUTDOWN, api.CONDITION_EFFECT_BLOCK
        self.change_node(name, lambda row: row.description.conditions.add(kind=kind, effect=block))

    def change_node(self, name: str, change: Callable[[api.Node], None]) -> None:
        node = api.Node()
        node.CopyFrom(self.store.node(name))
        change(node)
        self.propose(lambda draft: draft.replace(node))

    def set_availability(self, name: str, availability) -> None:
        def change(node: api.Node) -> None:
            spec = copy_with(node.spec, availability=availability)
            record_switch_off(node, spec)
            node.spec.CopyFrom(spec)

        self.change_node(name, change)

    def remove_node(self, name: str) -> None:
        self.silent.discard(name)
        self.propose(lambda draft: draft.delete(api.TABLE_NODE, name))

    # Services

    @staticmethod
    def spec(replicas: int | None = 1, image: str = "nginx", **task) -> api.ServiceSpec:
        """Return a service spec. Pass replicas=None for a global service."""
        spec = api.ServiceSpec(task=api.TaskSpec(container=api.ContainerSpec(image=image), **task))
        if replicas is None:
            spec.global_service.CopyFrom(api.GlobalService())
        else:
            spec.replicated.CopyFrom(api.ReplicatedService(replicas=replicas))
        return spec

    def create_service(self, key: str, spec: api.ServiceSpec, ports=(), name: str = "") -> None:
        def write(draft: Draft) -> None:
            with draft.group("service"):
                draft.create(
                    api.Service(id=key, name=name or key, revision=1, task_revision=1, ports=ports)
                )
                draft.create(_revision(key, 1, spec))

        self.propose(write)

    def update_service(self, name: str, spec: api.ServiceSpec) -> None:
        old = self.store.service(name)
        service, row = next_revision(self.store, old, spec, "user")
        service.held = must_wait(self.store, old, service, spec)
        if service.held and not old.held:
            begin_wait(self.store, service, spec)
        self._write_service(service, row)

    def keep_tasks(self, limit: int) -> None:
        """Set the task history limit per slot. A negative limit keeps all tasks."""
        cluster = api.Cluster()
        cluster.CopyFrom(self.store.cluster())
        cluster.spec.task_history_limit = limit
        self.propose(lambda draft: draft.replace(cluster))

    def store_failover(self, value: str) -> None:
        cluster = copy_with(self.store.cluster())
        cluster.spec.failover = value
        self.propose(lambda draft: draft.replace(cluster))

    def request(self, transaction: api.Transaction) -> None:
        """Apply a user's transaction, and let the workers obey."""
        applied = self.apply([transaction])
        assert applied.results[0].code == api.RESULT_OK
        self.commit(self.handle(applied.changes))
        self.obey()

    def roll_back(self, name: str) -> None:
        """Roll the service back, as `service rollback` does."""
        version = self.store.service(name).meta.version
        (transaction,) = [validate.rollback(self.store, name, version, self.now_ns, "user")]
        applied = self.apply([transaction])
        assert applied.results[0].code == api.RESULT_OK
        self.commit(self.handle(applied.changes))

    def resume(self, name: str) -> None:
        """Resume a paused update, as an update with an unchanged spec does."""
        service = api.Service()
        service.CopyFrom(self.store.service(name))
        service.ClearField("update")
        self._write_service(service)

    def _write_service(self, service: api.Service, row: api.ServiceRevision | None = None) -> None:
        def write(draft: Draft) -> None:
            with draft.group("service"):
                draft.replace(service)
                if row is not None:
                    draft.create(row)

        self.propose(write)

    def scale(self, name: str, replicas: int) -> None:
        spec = api.ServiceSpec()
        spec.CopyFrom(self.store.spec(name, self.store.service(name).revision))
        spec.replicated.replicas = replicas
        self.update_service(name, spec)

    def remove_service(self, name: str) -> None:
        self.propose(lambda draft: draft.delete(api.TABLE_SERVICE, name))

    # Workers

    def report(
        self,
        task: api.Task,
        state: int,
        at_ns: int | None = None,
        health: str = "",
        was_healthy: bool = False,
    ) -> None:
        """Report a task's state, with the data that `unnamed_data` and its volumes give it."""
        status = api.TaskStatus(state=state, timestamp_ns=at_ns or self.now_ns)
        self._add_data(task, status)
        status.never_started |= state == api.TASK_STATE_REJECTED
        if health:
            status.container.health = health
            status.container.was_healthy = was_healthy or health == "healthy"
        change = api.TaskStatusChange(task_id=task.id, status=status)
        applied = self.apply([api.Transaction(changes=[api.Change(task_status=change)])])
        self.commit(self.handle(applied.changes))

    def _add_data(self, task: api.Task, status: api.TaskStatus) -> None:
        if status.state != api.TASK_STATE_REJECTED:
            written = [volume.name for volume in task.volumes if volume.writable]
            status.data.extend(sorted({*written, *self.unnamed_data.get(task.service_name, ())}))

    def prepare(self) -> None:
        """Let the workers prepare the tasks that must not start yet."""
        for task in list(self.store.tasks()):
            if self._next_state(task) == api.TASK_STATE_READY:
                self.report(task, api.TASK_STATE_READY)

    def obey(self, most: int = 10_000) -> int:
        """Let all responsive workers move their tasks to the desired state."""
        self.run()
        done = 0
        while done < most:
            tasks = [task for task in self.store.tasks() if self._next_state(task)]
            if not tasks:
                return done
            for task in tasks[: most - done]:
                task = self.store.task(task.id)
                state = self._next_state(task) if task is not None else None
                if state:
                    self.report(task, state)
                done += 1
        return done

    def _next_state(self, task: api.Task) -> int | None:
        on_worker = task.status.state >= api.TASK_STATE_ASSIGNED and not is_terminal(task)
        if not on_worker or task.node_id in self.silent or not self.store.node(task.node_id):
            return None
        if task.status.state < task.desired_state <= api.TASK_STATE_RUNNING:
            return task.desired_state
        return api.TASK_STATE_SHUTDOWN if task.desired_state >= api.TASK_STATE_SHUTDOWN else None

    # Queries

    def tasks(self, service: str) -> list[api.Task]:
        return list(self.store.tasks_of_service(service))

    def live(self, service: str) -> list[api.Task]:
        """Return the tasks that should run, except those that wait only for their successor."""
        return [task for task in self._desired(service) if not task.outgoing]

    def running(self, service: str) -> list[api.Task]:
        return [t for t in self._desired(service) if t.status.state == api.TASK_STATE_RUNNING]

    def _desired(self, service: str) -> list[api.Task]:
        """Return the tasks that should run, except those that are stranded on a down node."""
        tasks = self.tasks(service)
        stranded = {task.stranded_id for task in tasks}
        return [task for task in tasks if is_desired_running(task) and task.id not in stranded]

    def spread(self, service: str) -> dict[str, int]:
        return dict(sorted(Counter(task.node_id for task in self.live(service)).items()))

    def pending(self, service: str) -> str:
        return self.store.service(service).pending.message


def _revision(service_id: str, number: int, spec: api.ServiceSpec) -> api.ServiceRevision:
    return api.ServiceRevision(
        id=f"{service_id}.{number}", service_id=service_id, revision=number, spec=spec, who="user"
    )
