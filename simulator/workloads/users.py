"""Simulated users with random rights, who try to leave their stacks while an admin revokes them."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from simulator.invariants.access import STACKS, TEAM
from simulator.workloads import specs
from simulator.workloads.goal_steps import next_steps
from simulator.workloads.probes import Probes
from simulator.world import control
from simulator.world.agent_checks import PASSWORD_HASH, PRIVATE_TEXT, SECRET_MARK
from simulator.world.cluster import Cluster
from simulator.world.loop import Wait, spawn
from swarm import api
from swarm.manager.core.controlapi import objects, resolve
from swarm.manager.core.controlapi.cluster import users
from swarm.manager.core.controlapi.services import service
from swarm.manager.core.controlapi.stacks import stack
from swarm.manager.core.store import Ids, View
from swarm.model.networks.networks import NONE
from swarm.model.stacks.stacks import STACK_LABEL

_TIMEOUT_S = 5.0
_ADMIN = api.Caller(kind=api.CALLER_KIND_SOCKET, who="root")
_GRANTS = (["shop"], ["shop"], ["pr-*"], ["shop", "pr-1"])
# Each of these puts one row of the table of ways out into a spec.
_WAYS_OUT: tuple[Callable[[api.ServiceSpec], object], ...] = (
    lambda spec: spec.task.container.capability_add.append("SYS_ADMIN"),
    lambda spec: spec.task.container.sysctls.update({"kernel.shmmax": "1"}),
    lambda spec: setattr(spec.task.log_driver, "name", "syslog"),
    lambda spec: spec.task.ClearField("networks"),
)


class Team:
    """Replaces its user again and again. The user and the admin work on the same few services."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._rng = cluster.streams.of("users")
        self._caller = control.Caller(cluster, TEAM, self._rng, _TIMEOUT_S)
        self._requests = 0

    def run(self, until: float) -> control.Steps:
        rng, loop = self._rng, self._cluster.loop
        # All stacks ask for the same domain at the same moment.
        requests = [self._draw_request(name, "deploys", wants_domain=True) for name in STACKS]
        for one in [spawn(loop, self._write(_ADMIN, *request)) for request in requests]:
            yield Wait(one.done)
        for stack_name in STACKS:
            yield from self._write(_ADMIN, f"prepares {stack_name}", partial(_prepare, stack_name))
            yield from self._write(_ADMIN, *self._draw_request(stack_name, "deploys"))
        for _ in next_steps(self._cluster, "users", rng, until):
            role = api.USER_ROLE_DEPLOYER if rng.random() < 0.9 else api.USER_ROLE_VIEWER
            stacks = rng.choice(_GRANTS)
            host_access = role == api.USER_ROLE_DEPLOYER and rng.random() < 0.2
            user = yield from self._create_user(role, stacks, host_access=host_access)
            self._probe(user)
            while user is not None and rng.random() < (0.9 if loop.now < until else 0.6):
                request = self._draw_request(rng.choice(("", stacks[0].replace("*", "1"))))
                yield from self._write(rng.choice((user, user, _ADMIN)), *request)
                yield rng.expovariate(2.5)
            if user is not None:
                self._probe(user)
                yield from self._revoke(user)
        while self._caller.has_open_write:
            yield 0.2
        while not isinstance((yield from self._write(_ADMIN, "ends", _remove_all)), control.Done):
            yield 0.5

    def _create_user(
        self, role: api.UserRole.ValueType, stacks: list[str], *, host_access: bool
    ) -> control.Steps:
        """Return the caller of a new user, or None if the cluster doesn't answer."""
        name = f"u{self._requests}"
        spec = api.UserSpec(role=role, stacks=stacks, host_access=host_access)
        if role == api.USER_ROLE_DEPLOYER:
            spec.domains.append("*.example")
            spec.networks.append(f"{self._rng.choice(STACKS)}_net")
            spec.ports.add(first=9000, last=9001)
        spec.annotations.name = name

        def build(view: View, ids: Ids, now_ns: int) -> api.Transaction:
            token = users.new_token(name, api.TokenRequest(), now_ns, _ADMIN.who)
            return users.create(view, spec, token, ids)

        yield from self._write(_ADMIN, f"creates {name}", build)
        found = yield from self._caller.read(lambda view: view.get_by_name(api.User, name))
        if not isinstance(found, control.Done) or found.answer is None:
            return None
        key = found.answer.id
        return api.Caller(kind=api.CALLER_KIND_USER, who=name, user_id=key, token_id=name)

    def _probe(self, caller: api.Caller | None) -> None:
        host = self._cluster.pick_manager(self._rng)
        if host and caller and (user := host.store.get(api.User, caller.user_id)):
            Probes(host.store, user, self._rng).check_all()

    def _revoke(self, user: api.Caller) -> control.Steps:
        """Remove the user or the token, while some of the user's requests are under way."""

        def build(view: View, _ids: Ids, _now_ns: int) -> api.Transaction:
            if removes_token:
                return users.remove_token(view, user.token_id, _ADMIN.who)
            return objects.remove(view, api.User, user.user_id, _ADMIN.who)

        removes_token, loop = self._rng.random() < 0.5, self._cluster.loop
        revocation = spawn(loop, self._write(_ADMIN, f"revokes {user.who}", build))
        racing: list[Wait] = []
        for _ in range(3):
            racing.append(Wait(spawn(loop, self._write(user, *self._draw_request())).done))
            yield self._rng.uniform(0.0, 0.002)
        while racing:
            yield racing.pop()
        if isinstance((yield Wait(revocation.done)), control.Done):
            self._cluster.goals.reach("users", "revoked")
            yield from self._write(user, *self._draw_request())

    def _draw_request(
        self, stack_name: str = "", verb: str = "", *, wants_domain: bool = False
    ) -> tuple[str, control.Build]:
        rng = self._rng
        stack_name = stack_name or rng.choice(STACKS)
        name = f"{stack_name}_web"
        spec = specs.new_spec(name)
        spec.annotations.labels[TEAM] = ""
        spec.annotations.labels[STACK_LABEL] = stack_name if rng.random() < 0.9 else STACKS[0]
        spec.replicated.replicas = rng.randint(1, 2)
        spec.task.container.image = f"image:{rng.randrange(3)}"
        spec.task.networks.add(network_id=NONE)
        spec.task.container.env.append(f"PASSWORD={PRIVATE_TEXT}")
        spec.task.container.labels["password"] = spec.annotations.labels["password"] = PRIVATE_TEXT
        if not verb and rng.random() < 0.2:
            spec.task.container.secrets.add(secret_name=f"{rng.choice(STACKS)}_key")
        if rng.random() < 0.3:
            rng.choice(_WAYS_OUT)(spec)
        if wants_domain or rng.random() < 0.2:
            spec.task.ClearField("networks")
            spec.domains.add(name="team.example", port=80, passwords={"anna": PASSWORD_HASH})
        request = api.DeployStackRequest(name=stack_name, services=[spec])

        def key(view: View) -> str:
            return resolve.service(view, name).id

        build_by_verb: dict[str, control.Build] = {
            "deploys": lambda view, ids, now_ns: stack.deploy(view, request, ids, now_ns, TEAM)[0],
            "updates": lambda view, _ids, _: service.update(view, key(view), 0, spec, TEAM),
            "rolls back": lambda view, _, now_ns: service.rollback(
                view, key(view), 0, now_ns, TEAM
            ),
            "removes": lambda view, _ids, _: objects.remove(view, api.Service, key(view), TEAM),
        }
        verb = verb or rng.choices(list(build_by_verb), (4, 2, 3, 2))[0]
        return f"{verb} {name}", build_by_verb[verb]

    def _write(self, caller: api.Caller, what: str, build: control.Build) -> control.Steps:
        self._requests += 1
        change = control.Change(f"{TEAM}.{caller.who}.{self._requests}", build, caller=caller)
        self._cluster.note(TEAM, "client", caller.who, what, change.request_id)
        # A client's retry can overtake its first attempt.
        copies = 2 if self._rng.random() < 0.2 else 1
        sent = [spawn(self._cluster.loop, self._caller.write(change)) for _ in range(copies)]
        for one in sent:
            outcome = yield Wait(one.done)
            if caller.user_id and not isinstance(outcome, control.NotKnown):
                step = "deployed" if isinstance(outcome, control.Done) else "refused"
                self._cluster.goals.reach("users", step)
        return sent[0].done.value


def _prepare(stack_name: str, view: View, ids: Ids, now_ns: int) -> api.Transaction:
    """Give a stack a secret, a config and a network, which other stacks' users then ask for."""
    request, key = api.DeployStackRequest(name=stack_name), f"{stack_name}_key"
    request.secrets.add(data=SECRET_MARK + key.encode()).annotations.name = key
    request.configs.add(data=PRIVATE_TEXT.encode()).annotations.name = f"{stack_name}_site"
    request.networks.add().annotations.name = f"{stack_name}_net"
    return stack.deploy(view, request, ids, now_ns, TEAM)[0]


def _remove_all(view: View, _ids: Ids, _now_ns: int) -> api.Transaction:
    """Remove the team's services, because a cluster may have no node that can run them."""
    transaction = api.Transaction()
    names = (f"{stack_name}_web" for stack_name in STACKS)
    for row in filter(None, map(view.service_by_name, names)):
        transaction.MergeFrom(objects.remove(view, api.Service, row.id, TEAM))
    return transaction
