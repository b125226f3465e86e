"""The agent's side of `network doctor`, which checks the node's router, firewall and tunnels."""

from __future__ import annotations

import asyncio
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Set
from contextlib import closing

from swarm import api
from swarm.model.networks.networks import join_host_port, wireguard_port
from swarm.worker.core.network import facts
from swarm.worker.core.network.facts import Fact, Peer, Port
from swarm.worker.core.network.plan import Plan
from swarm.worker.core.network.ruleset import find_forward_faults, suggest_opening
from swarm.worker.network.kernel.programs import run_program
from swarm.worker.network.probes import Prober
from swarm.worker.network.router import Router

# Give the agent this long to repair a misconfigured router before reporting a fault.
REPAIR_WAIT_S = 2.0
_RESTART = "systemctl restart swarmd"


class Doctor:
    """Diagnoses network problems on this node."""

    def __init__(self, router: Router, plan: Plan, request_repair: Callable[[], None]) -> None:
        self._router = router
        self._plan = plan
        self._request_repair = request_repair

    async def examine_node(self, peer_ids: Iterable[str]) -> api.ExamineNetworkResponse:
        """Check this node's network configuration and its connectivity to the given nodes."""
        report = api.ExamineNetworkResponse()
        wrong: set[Fact] = set()
        try:
            wrong = await self._find_lasting_faults()
        except OSError as error:
            report.faults.add(problem=f"The router can't be read: {error}.")
        report.faults.extend(self._describe_router(wrong))
        try:
            listing = ("nft", "--terse", "--stateless", "list", "ruleset")
            ruleset = await asyncio.to_thread(run_program, *listing)
            report.faults.extend(find_forward_faults(ruleset, self._router.machine_device))
            report.failures.extend(await self._examine_paths(peer_ids, ruleset, wrong))
        except OSError as error:
            report.faults.add(problem=f"The node couldn't be examined completely: {error}.")
        return report

    async def _find_lasting_faults(self) -> set[Fact]:
        """Return the facts in which the router still differs from the plan after a repair."""
        if wrong := await self._find_wrong_facts():
            self._request_repair()
            await asyncio.sleep(REPAIR_WAIT_S)
            wrong &= await self._find_wrong_facts()
        return wrong

    def _describe_router(self, wrong: Set[Fact]) -> list[api.NetworkFault]:
        faults = list(self._find_lost_links(wrong))
        # Ignore task interfaces here, because they don't exist yet while an image is downloading.
        if others := [fact for fact in wrong if not facts.is_about_link(fact)]:
            first = min(map(_describe_fact, others))
            reason = self._router.change_fault or f"it differs in {first}"
            faults.append(api.NetworkFault(problem=f"The router can't be repaired: {reason}."))
        if reason := self._router.firewall_fault:
            problem = f"The firewall may block published ports and the tasks' way out: {reason}."
            faults.append(api.NetworkFault(problem=problem))
        return faults

    async def _find_wrong_facts(self) -> set[Fact]:
        return await self._router.read_facts() ^ self._plan.facts

    def _find_lost_links(self, wrong: Set[Fact]) -> Iterator[api.NetworkFault]:
        topology = self._plan.topology
        for service_id, service in topology.services.items():
            if any(
                Port(facts.link_device(task.task_id, link.network_id)) in wrong
                for task in topology.ready_by_service.list_tasks(service_id)
                if task.node_id == topology.node_id
                for link in task.list_links(topology.networks)
            ):
                yield api.NetworkFault(
                    problem=f"A task of {service.service_name} has lost its network interface. "
                    f"Replace it with `swarmctl service update --force {service.service_name}`."
                )

    async def _examine_paths(
        self, peer_ids: Iterable[str], ruleset: str, wrong: Set[Fact]
    ) -> list[api.PathFailure]:
        topology, own = self._plan.topology, self._router.data_path
        # If a peer couldn't be added, the fault is on this node and not on the way.
        encrypted = {fact.address for fact in self._plan.facts - wrong if isinstance(fact, Peer)}
        node_ids_by_symptom: defaultdict[api.PathSymptom.ValueType, list[str]] = defaultdict(list)
        underlay_mtus = [own.mtu]

        async def probe_node(prober: Prober, node: api.PeerNode) -> None:
            address, tunnel = facts.inner_address(node.number), facts.wireguard_address(node.number)
            if tunnel in encrypted and not await prober.ping_address(tunnel):
                node_ids_by_symptom[api.PATH_SYMPTOM_NO_ENCRYPTED_ANSWER].append(node.node_id)
            if not await prober.ping_address(address):
                node_ids_by_symptom[api.PATH_SYMPTOM_NO_ANSWER].append(node.node_id)
                return
            if not await prober.send_segment(address):
                node_ids_by_symptom[api.PATH_SYMPTOM_TCP_LOST].append(node.node_id)
            expected = min(facts.overlay_mtu(own), facts.overlay_mtu(node.data_path))
            if excess_bytes := expected - await prober.measure_mtu(address, expected):
                node_ids_by_symptom[api.PATH_SYMPTOM_LARGE_PACKETS_LOST].append(node.node_id)
                underlay_mtus.append(min(own.mtu, node.data_path.mtu) - excess_bytes)

        nodes = [topology.nodes[key] for key in peer_ids if topology.choose_device(key)]
        with closing(Prober(self._router.create_socket)) as prober:
            await asyncio.gather(*(probe_node(prober, node) for node in nodes))
        return [
            api.PathFailure(
                symptom=symptom,
                node_ids=node_ids,
                fault=await self._explain_symptom(symptom, ruleset, min(underlay_mtus)),
            )
            for symptom, node_ids in node_ids_by_symptom.items()
        ]

    async def _explain_symptom(
        self, symptom: api.PathSymptom.ValueType, ruleset: str, working_mtu: int
    ) -> api.NetworkFault:
        own, interface = self._router.data_path, await self._name_interface()
        if symptom == api.PATH_SYMPTOM_LARGE_PACKETS_LOST:
            return api.NetworkFault(
                problem=f"Packets above {working_mtu} bytes get lost, but the MTU is {own.mtu}.",
                command=f"ip link set {interface} mtu {working_mtu} && {_RESTART}",
            )
        if symptom == api.PATH_SYMPTOM_TCP_LOST:
            return api.NetworkFault(
                problem="Pings get through but TCP doesn't. A network card's checksum offload is "
                "the usual cause.",
                command=f"ethtool -K {interface} tx off",
            )
        is_plain = symptom == api.PATH_SYMPTOM_NO_ANSWER
        port = own.port if is_plain else wireguard_port(own.port)
        problem = f"{'Overlay' if is_plain else 'Encrypted'} traffic on UDP port {port} gets lost."
        command = suggest_opening(ruleset, port, ipv6=":" in own.address)
        if not command:
            problem += " Open this port in all firewalls and security groups between the nodes."
        return api.NetworkFault(problem=problem, command=command)

    async def _name_interface(self) -> str:
        """Return the name of the interface for overlay traffic, or a placeholder if not found."""
        command = ("ip", "-oneline", "address", "show", "to", self._router.data_path.address)
        words = (await asyncio.to_thread(run_program, *command)).split()
        return words[1] if words else "INTERFACE"


def _describe_fact(fact: Fact) -> str:
    if isinstance(fact, Peer):
        return f"the WireGuard peer {join_host_port(*fact.endpoint)}"
    return repr(fact)
