"""The Control gRPC service, assembled from one class of methods per object type."""

from dataclasses import dataclass

from swarm.manager.api.cluster.audit import AuditMethods
from swarm.manager.api.cluster.backup import BackupMethods
from swarm.manager.api.cluster.ca import CaMethods
from swarm.manager.api.cluster.cluster import ClusterMethods
from swarm.manager.api.cluster.disks import DiskMethods
from swarm.manager.api.cluster.events import EventMethods
from swarm.manager.api.cluster.nodes import NodeMethods
from swarm.manager.api.cluster.plans import PlanMethods
from swarm.manager.api.cluster.problems import ProblemMethods
from swarm.manager.api.cluster.usage import UsageMethods
from swarm.manager.api.cluster.users import UserMethods
from swarm.manager.api.cluster.watch import WatchMethods
from swarm.manager.api.data.transfers import TransferMethods
from swarm.manager.api.data.volume_files import VolumeFileMethods
from swarm.manager.api.data.volumes import VolumeMethods
from swarm.manager.api.services.attach import AttachMethods
from swarm.manager.api.services.containers import ContainerMethods
from swarm.manager.api.services.images import ImageMethods
from swarm.manager.api.services.logs import LogMethods
from swarm.manager.api.services.networks import NetworkMethods
from swarm.manager.api.services.registry import RegistryMethods
from swarm.manager.api.services.secrets_configs import SecretConfigMethods
from swarm.manager.api.services.services import ServiceMethods
from swarm.manager.api.services.stacks import StackMethods
from swarm.manager.api.services.tasks import TaskMethods


@dataclass
class ControlApi(
    AttachMethods,
    AuditMethods,
    BackupMethods,
    ClusterMethods,
    ContainerMethods,
    DiskMethods,
    EventMethods,
    ImageMethods,
    NetworkMethods,
    NodeMethods,
    PlanMethods,
    ProblemMethods,
    RegistryMethods,
    CaMethods,
    SecretConfigMethods,
    ServiceMethods,
    StackMethods,
    LogMethods,
    TaskMethods,
    TransferMethods,
    UsageMethods,
    UserMethods,
    VolumeFileMethods,
    VolumeMethods,
    WatchMethods,
):
    """All control API methods. The constructor takes the fields of all base classes."""
