"""Read and change an nftables table through libnftables, which is 30 times faster than `nft`."""

from __future__ import annotations

import ctypes
import functools
import re
import time
import zlib
from collections.abc import Iterator, Mapping

from swarm.worker.core.network.facts import Chain, Element, Fact, Fields, Step
from swarm.worker.core.network.rules import chain_rules, format_renewal, format_step
from swarm.worker.network.kernel.namespace import Namespace

# This flag makes nftables print protocols as numbers, so parsing doesn't depend on /etc/protocols.
_OUTPUT_NUMERIC_PROTOCOL = 1 << 7
_PROTOCOL_BY_NUMBER: dict[str | int, str] = {6: "tcp", 17: "udp"}

# This nftables set stores a checksum of the static rules, so that a restarted agent can skip
# reloading them if they haven't changed.
_CHECKSUM_SET = "checksum"
# A renewal that takes longer is repeated. It normally needs a millisecond.
_RENEWAL_S_MAX = 0.25

_CHAIN = re.compile(r"^\tchain (\S+) \{\n(.*?)^\t\}", re.MULTILINE | re.DOTALL)
# Dynamic sets don't match, because the kernel manages their elements.
# Neither do sets with timeouts, which a repair must not renew.
_SET = re.compile(
    r"^\t(?:set|map) (\S+) \{\s+type (\S+)(?![^{}]*(?:dynamic|timeout))"
    r"[^{}]*elements = \{([^}]*)\}",
    re.MULTILINE,
)
_COUNTER = re.compile(r"(\S+) counter packets (\d+) bytes \d+")


@functools.cache
def load_library() -> ctypes.CDLL:
    """Return libnftables. Raise OSError if it isn't installed."""
    try:
        library = ctypes.CDLL("libnftables.so.1")
    except OSError:
        raise OSError("nftables is not installed. Install it and restart swarmd") from None
    library.nft_ctx_new.restype = ctypes.c_void_p
    library.nft_ctx_get_output_buffer.restype = ctypes.c_char_p
    library.nft_ctx_get_error_buffer.restype = ctypes.c_char_p
    return library


def has_nftables() -> bool:
    try:
        load_library()
    except OSError:
        return False
    return True


class Table:
    """An nftables table with static rules plus dynamically managed chains and set elements."""

    def __init__(self, namespace: Namespace, name: str) -> None:
        self._namespace = namespace
        self._name = name
        self._rules = ""
        self._elements: set[Element] = set()
        self._library = load_library()
        with namespace.entered():
            self._context = ctypes.c_void_p(self._library.nft_ctx_new(0))
        self._library.nft_ctx_buffer_output(self._context)
        self._library.nft_ctx_buffer_error(self._context)
        self._library.nft_ctx_output_set_flags(self._context, _OUTPUT_NUMERIC_PROTOCOL)

    def close(self) -> None:
        self._library.nft_ctx_free(self._context)

    def supports_rules(self, rules: str) -> bool:
        """Return True if the kernel has everything that these chains and objects need."""
        # In a dry run, the kernel checks the commands and then undoes them.
        self._library.nft_ctx_set_dry_run(self._context, True)
        try:
            self._run_commands(f"table {self._name} {{\n{rules}\n}}")
        except OSError:
            return False
        finally:
            self._library.nft_ctx_set_dry_run(self._context, False)
        return True

    def ensure_rules(self, rules: str, repairs: list[str]) -> set[Fact]:
        """Reload the static rules if they changed, and return the dynamic chains and elements.

        If another program has changed the rules, append the table's description to `repairs`.
        """
        listing = self.list_rules()
        chains = dict(_CHAIN.findall(listing))
        elements = set(_parse_elements(listing))
        fixed = re.findall(r"chain (\w+) \{", rules)
        checksum = Element(_CHECKSUM_SET, (_compute_checksum(rules, fixed, chains),))
        if checksum not in elements or "flags dormant" in listing:
            if rules == self._rules:
                repairs.append(f"the nftables table {self._name}")
            # An earlier version's rules may have had other chains with hooks.
            retired = [name for name in chains if name not in fixed and " hook " in chains[name]]
            self._load_rules(rules, [name for name in fixed if name in chains], retired)
            listing = self.list_rules()
            chains = dict(_CHAIN.findall(listing))
            elements = set(_parse_elements(listing))
            self._store_checksum(_compute_checksum(rules, fixed, chains))
        self._rules = rules
        self._elements = {element for element in elements if element.map != _CHECKSUM_SET}
        complete = (
            Chain(name)
            for name, body in chains.items()
            if name not in fixed and not _is_damaged(name, body)
        )
        return {*self._elements, *complete}

    def list_rules(self) -> str:
        """Return the table in the syntax of `nft`, or "" if it doesn't exist."""
        try:
            return self._run_commands(f"list table {self._name}")
        except FileNotFoundError:
            return ""

    def perform_step(self, step: Step) -> None:
        """Apply a change as one nftables transaction, ignoring removals of missing entries."""
        removed = tuple(f for f in step.removed if isinstance(f, Chain) or f in self._elements)
        commands = [f"add chain {self._name} {f.name}" for f in removed if isinstance(f, Chain)]
        self._run_commands(*commands, format_step(Step(removed, step.added), self._name))
        self._elements.difference_update(removed)
        self._elements.update(fact for fact in step.added if isinstance(fact, Element))

    def renew_elements(self, end_by_element: Mapping[Element, float]) -> None:
        """Give elements of a set a timeout that ends at a time on the monotonic clock."""
        while True:
            began = time.monotonic()
            left_s = {element: end - began for element, end in end_by_element.items()}
            self._run_commands(format_renewal(left_s, self._name))
            # If this process was stopped meanwhile, the timeouts have started too late.
            if time.monotonic() - began < _RENEWAL_S_MAX:
                return

    def count_packets(self, set_name: str) -> dict[str, int]:
        """Return the packet counters of an nftables set, keyed by element."""
        listing = self._run_commands(f"list set {self._name} {set_name}")
        return {key: int(packets) for key, packets in _COUNTER.findall(listing)}

    def delete(self) -> None:
        """Delete the table if it exists."""
        self._rules = ""
        self._run_commands(f"add table {self._name}", f"delete table {self._name}")

    def _load_rules(self, rules: str, existing_chains: list[str], retired: list[str]) -> None:
        """Replace the static nftables rules atomically, so that traffic isn't interrupted."""
        flushes = [f"flush chain {self._name} {name}" for name in (*existing_chains, *retired)]
        flushes += [f"delete chain {self._name} {name}" for name in retired]
        # If the table was deleted, restore its sets along with its rules. With empty sets, the
        # rules would block traffic from other nodes.
        lost = () if existing_chains else tuple(e for e in self._elements if not e.value)
        try:
            self._run_commands(*flushes, rules, format_step(Step(added=lost), self._name))
        except OSError:
            # The table may be from an incompatible version of swarm, so recreate it.
            self.delete()
            self._run_commands(rules)

    def _store_checksum(self, checksum: int) -> None:
        name = f"{self._name} {_CHECKSUM_SET}"
        self._run_commands(
            f"add set {name} {{ type mark; }}",
            f"flush set {name}",
            f"add element {name} {{ {checksum} }}",
        )

    def _run_commands(self, *commands: str) -> str:
        text = "\n".join(commands).encode()
        with self._namespace.entered():
            status = self._library.nft_run_cmd_from_buffer(self._context, text)
        # Always read both libnftables buffers, since reading clears them for the next command.
        output = self._library.nft_ctx_get_output_buffer(self._context).decode(errors="replace")
        errors = self._library.nft_ctx_get_error_buffer(self._context).decode(errors="replace")
        if status != 0:
            kind = FileNotFoundError if "No such file" in errors else OSError
            reason = ": ".join(line.strip()[:200] for line in errors.splitlines()[:2])
            raise kind(f"nftables: {reason.removeprefix('Error: ')}")
        return output


def _compute_checksum(rules: str, fixed_chains: list[str], listing_by_chain: dict[str, str]) -> int:
    """Return a checksum over both the desired nftables rules and the currently loaded ones.

    The rules can't be compared as text, because each version of nft formats them differently.
    """
    listings = (listing_by_chain.get(name, "") for name in fixed_chains)
    return zlib.crc32("\0".join([rules, *listings]).encode())


def _is_damaged(chain: str, listing: str) -> bool:
    """Return True if one of our nftables chains has an unexpected number of rules."""
    expected = chain_rules(chain)
    return bool(expected) and len(listing.splitlines()) != len(expected)


def _parse_elements(listing: str) -> Iterator[Element]:
    for name, first_type, elements in _SET.findall(listing):
        for element in elements.split(","):
            key, _, value = element.partition(" counter ")[0].partition(" : ")
            first, *others = _parse_fields(key)
            if first_type == "inet_proto":
                first = _PROTOCOL_BY_NUMBER.get(first, first)
            yield Element(name, (first, *others), _parse_fields(value) if value else ())


def _parse_fields(text: str) -> Fields:
    return tuple(
        int(field, 0) if field.isdigit() or field.startswith("0x") else field.strip('"')
        for field in text.strip().split(" . ")
    )
