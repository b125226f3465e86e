"""The words in which users' rights and audit records are shown."""

from __future__ import annotations

import re
from functools import cache

from swarm import api
from swarm.model.time.times import fixed_nano

# The action of any other method is made of its name, so "ListUsers" becomes "user ls".
_ACTION_BY_METHOD = {
    "Attach": "attach",
    "Backup": "cluster backup",
    "CancelTransfer": "volume cancel",
    "CheckRegistryAccess": "registry",
    "CompareFiles": "stack deploy",
    "CopyStack": "backup restore --as",
    "DiskUsage": "system df",
    "EndCanaries": "promote or abort",
    "GetCaller": "whoami",
    "JoinCluster": "join",
    "JoinTokens": "join-token",
    "LeaveVolumes": "volume abandon --service",
    "ListGenerations": "volume generation ls",
    "ListProcesses": "top",
    "Plan": "plan",
    "PruneBackups": "backup prune",
    "ReadBackup": "backup cp",
    "ReadFiles": "cp",
    "ReadRoot": "export",
    "RecordAdvice": "record advice",
    "RemoveStolenNode": "node rm --stolen",
    "RenewVolume": "compose up -V",
    "RotateRoot": "ca --rotate",
    "SendArchive": "volume create --from",
    "CheckHealth": "explain stack",
    "ServiceHistory": "service history",
    "ServiceLogs": "service logs",
    "StackHistory": "stack history",
    "ListReleases": "stack ls",
    "UnlockKey": "unlock-key",
    "WriteFiles": "cp",
}
_WORD_BY_RESULT = {
    value: name.removeprefix("AUDIT_RESULT_").lower() for name, value in api.AuditResult.items()
}
_COMMAND_BY_WORDS = {
    "channel": "notify",
    "get": "inspect",
    "list": "ls",
    "remove": "rm",
    "token": "user token",
}


@cache
def action_of(method: str) -> str:
    """Return the words of the command that calls a method of the control API."""
    verb, *noun = [word.lower() for word in re.findall("[A-Z][a-z]*", method)] or [""]
    parts = (" ".join(noun).removesuffix("s"), verb)
    return _ACTION_BY_METHOD.get(method) or " ".join(
        _COMMAND_BY_WORDS.get(p, p) for p in parts if p
    )


def role_name(role: api.UserRole.ValueType) -> str:
    return api.UserRole.Name(role).removeprefix("USER_ROLE_").lower()


def format_ports(ports: api.PortRange) -> str:
    return str(ports.first) if ports.first == ports.last else f"{ports.first}-{ports.last}"


def describe_rights(spec: api.UserSpec) -> str:
    """Return a phrase such as "deployer of shop with network proxy and ports 8000-8099"."""
    extras = [f"network {name}" for name in spec.networks]
    extras += [f"ports {format_ports(ports)}" for ports in spec.ports]
    extras += [f"domain {domain}" for domain in spec.domains]
    extras += ["host access"] if spec.host_access else []
    stacks = f" of {', '.join(spec.stacks)}" if spec.stacks else ""
    return role_name(spec.role) + stacks + (f" with {' and '.join(extras)}" if extras else "")


def name_result(record: api.AuditRecord) -> str:
    """Return "ok", "refused", "started", "succeeded", "failed" or "cancelled"."""
    return "refused" if record.refused else _WORD_BY_RESULT.get(record.result, "unknown")


def record_to_json(record: api.AuditRecord) -> dict[str, object]:
    """Return an audit record as `swarmctl audit` and the managers' logs show it."""
    return {
        "Number": record.number,
        "Time": fixed_nano(record.at_ns),
        "User": record.caller.who,
        "Token": record.caller.token_id,
        "From": record.caller.address,
        "Action": record.action,
        "Stacks": list(record.stacks),
        "Result": name_result(record),
        "Count": 1 + record.more_refusals,
        "Details": record.details,
        "StartNumber": record.start_number,
    }
