"""The agent's side of `network doctor`, which checks the node's router, firewall and tunnels."""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Callable, Iterable, Iterator, Set
from contextlib import closing

from swarm import api
from swarm.host.programs import run_program
from swarm.model.networks.networks import join_host_port
from swarm.model.quoting import quote_word
from swarm.worker.core.network import facts
from swarm.worker.core.network.facts import Fact, Peer, Port
from swarm.worker.core.network.plan import Plan
from swarm.worker.core.network.ruleset import find_forward_faults, suggest_opening
from swarm.worker.network.probes import Prober
from swarm.worker.network.router import Router

# Give the agent this long to repair a misconfigured router before reporting a fault.
REPAIR_WAIT_S = 2.0
_RESTART = "systemctl restart swarmd"
_IPV6_EXTRA_HEADER_BYTES = 20
_IPV6_MTU_MIN = 1280
_PADDING_BYTES = 16  # WireGuard pads each packet to a multiple of this.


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
        topology, own_mtu = self._plan.topology, self._router.data_path.mtu
        silent_ids: list[str] = []
        mtu_by_narrow_id: dict[str, int] = {}

        async def probe_node(prober: Prober, node: api.PeerNode) -> None:
            address = facts.inner_address(node.number)
            expected = facts.overlay_mtu(min(own_mtu, node.data_path.mtu))
            if not await prober.ping_address(address):
                silent_ids.append(node.node_id)
            elif (measured := await prober.measure_mtu(address, expected)) < expected:
                mtu_by_narrow_id[node.node_id] = measured

        nodes = [topology.nodes[key] for key in peer_ids if topology.choose_device(key)]
        icmp = self._router.create_socket(socket.SOCK_RAW, socket.IPPROTO_ICMP)
        with closing(Prober(icmp)) as prober:
            await asyncio.gather(*(probe_node(prober, node) for node in nodes))
        failures: list[api.PathFailure] = []
        if silent_ids:
            symptom, fault = api.PATH_SYMPTOM_NO_ANSWER, self._explain_silence(ruleset, wrong)
            failures.append(api.PathFailure(symptom=symptom, node_ids=silent_ids, fault=fault))
        if node_ids := list(mtu_by_narrow_id):
            symptom = api.PATH_SYMPTOM_LARGE_PACKETS_LOST
            fault = await self._explain_size_limit(min(mtu_by_narrow_id.values()))
            failures.append(api.PathFailure(symptom=symptom, node_ids=node_ids, fault=fault))
        return failures

    def _explain_silence(self, ruleset: str, wrong: Set[Fact]) -> api.NetworkFault:
        if any(isinstance(fact, Peer) for fact in wrong):
            return api.NetworkFault(problem="WireGuard isn't set up on this node.")
        own = self._router.data_path
        problem = f"WireGuard's traffic on UDP port {own.port} gets lost."
        command = suggest_opening(ruleset, own.port, ipv6=":" in own.address)
        if not command:
            problem += " Open this port in all firewalls and security groups between the nodes."
        return api.NetworkFault(problem=problem, command=command)

    async def _explain_size_limit(self, overlay_mtu: int) -> api.NetworkFault:
        own = self._router.data_path
        mtu = overlay_mtu + facts.VXLAN_HEADER_BYTES + facts.WIREGUARD_HEADER_BYTES
        mtu -= 0 if ":" in own.address else _IPV6_EXTRA_HEADER_BYTES
        # The padding hides the exact limit, and a device loses IPv6 below the minimum.
        if mtu + _PADDING_BYTES > _IPV6_MTU_MIN:
            mtu = max(mtu, _IPV6_MTU_MIN)
        interface = quote_word(await self._name_interface())
        return api.NetworkFault(
            problem=f"Packets above about {mtu} bytes get lost, but the MTU is {own.mtu}.",
            command=f"ip link set {interface} mtu {mtu} && {_RESTART}",
        )

    async def _name_interface(self) -> str:
        """Return the name of the interface for overlay traffic, or a placeholder if not found."""
        command = ("ip", "-oneline", "address", "show", "to", self._router.data_path.address)
        words = (await asyncio.to_thread(run_program, *command)).split()
        return words[1] if words else "INTERFACE"


def _describe_fact(fact: Fact) -> str:
    if isinstance(fact, Peer):
        return f"the WireGuard peer {join_host_port(*fact.endpoint)}"
    return repr(fact)
