"""Docker's names for enum values, such as "on-failure" for RESTART_CONDITION_ON_FAILURE."""

from __future__ import annotations

import re
from typing import Generic, Protocol, TypeVar

from google.protobuf.descriptor import EnumDescriptor

from swarm import api
from swarm.model.docker.json_values import ApiError

Member = TypeVar("Member", bound=int)


class _Enum(Protocol[Member]):
    DESCRIPTOR: EnumDescriptor

    def items(self) -> list[tuple[str, Member]]: ...


class EnumNames(Generic[Member]):
    """A two-way mapping between the values of one protobuf enum and Docker's names for them."""

    def __init__(self, enum: _Enum[Member], separator: str = "-") -> None:
        words = re.findall("[A-Z][a-z]*", enum.DESCRIPTOR.name)
        self._noun = " ".join(words).lower().removeprefix("node ")
        self.by_name = {
            separator.join(name.lower().split("_")[len(words) :]): value
            for name, value in enum.items()
        }
        self.all = list(self.by_name)
        self._name_by_value = {int(value): name for name, value in self.by_name.items()}

    def name_of(self, member: int) -> str:
        """Return Docker's name for an enum value, or "unknown" if it isn't recognized."""
        return self._name_by_value.get(member, "unknown")

    def value_of(self, name: str) -> Member:
        """Return the value with this name, or raise an ApiError that lists the valid names."""
        if name not in self.by_name:
            raise ApiError(f'invalid {self._noun}: "{name}": use {", ".join(self.all)}')
        return self.by_name[name]


AVAILABILITY = EnumNames(api.NodeAvailability)
DOMAIN_PROTOCOL = EnumNames(api.DomainProtocol)
ENDPOINT_MODE = EnumNames(api.EndpointMode)
FAILURE_ACTION = EnumNames(api.UpdateFailureAction)
LOCAL_NODE_STATE = EnumNames(api.LocalNodeState)
MOUNT_TYPE = EnumNames(api.MountType)
MOUNT_TYPE.all.remove("image")  # Only a deployment writes it, so errors don't suggest it.
NODE_ROLE = EnumNames(api.NodeRole)
CONDITION_KIND = EnumNames(api.ConditionKind)
CONDITION_EFFECT = EnumNames(api.ConditionEffect)
NODE_STATE = EnumNames(api.NodeState)
PROTOCOL = EnumNames(api.Protocol)
PUBLISH_MODE = EnumNames(api.PublishMode)
REACHABILITY = EnumNames(api.Reachability)
RESTART_CONDITION = EnumNames(api.RestartCondition)
TASK_STATE = EnumNames(api.TaskState)
UPDATE_ORDER = EnumNames(api.UpdateOrder)
UPDATE_STATE = EnumNames(api.UpdateState, separator="_")
