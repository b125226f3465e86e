"""Search settings for the planted bugs in overlay networks."""

from __future__ import annotations

from simulation.search import Search

CALM = ("networks",)
UNROUTED = "connections go only to tasks with a route"
CONVERGES = ("the cluster converges",)

NETWORK_SEARCHES = {
    "address-freed-early": Search(CALM, 40, ("an address has one owner",)),
    "subnet-inside-another": Search(CALM, 40, ("subnets don't overlap",), at=1),
    "node-number-reused": Search(("visiting_node",), 10, ("a node's number isn't reused soon",)),
    "elements-before-routes": Search(CALM, 20, (UNROUTED,)),
    "start-before-router": Search(CALM, 20, ("a task starts after its router is ready",), at=1),
    "repair-adds-everything": Search(CALM, 10, ("a restart changes no router",)),
    "step-lost": Search(CALM, 10, ("a task starts after its router is ready", *CONVERGES)),
    "network-changes-unsent": Search(
        CALM, 10, ("nothing is sent to a task that has ended or is lost", *CONVERGES), at=1
    ),
    "failed-step-not-retried": Search(("failed_steps",), 10, CONVERGES),
    "repair-removes-nothing": Search(("interrupted_steps",), 20, (UNROUTED, *CONVERGES)),
    "deleted-facts-ignored": Search(("deleted_facts",), 10, CONVERGES),
    "removed-node-kept": Search(("visiting_node",), 10, CONVERGES),
    "plan-ignores-inputs": Search(CALM, 20, (UNROUTED, *CONVERGES)),
    "encryption-ignored": Search(CALM, 40, CONVERGES),
    "internal-network-open": Search(CALM, 40, CONVERGES, at=9),
    "outdated-read-not-repeated": Search(CALM, 10, CONVERGES),
}
