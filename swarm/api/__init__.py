"""Re-exports all API messages and enum values, for example as `api.ServiceSpec`.

The gRPC stubs stay in `swarm.api.v1`, so that importing this module doesn't load gRPC.
"""

# ruff: noqa: F403
from swarm.api.v1.attach_pb2 import *
from swarm.api.v1.backup_pb2 import *
from swarm.api.v1.calls_pb2 import *
from swarm.api.v1.cluster_pb2 import *
from swarm.api.v1.config_pb2 import *
from swarm.api.v1.container_pb2 import *
from swarm.api.v1.control_pb2 import *
from swarm.api.v1.daemon_pb2 import *
from swarm.api.v1.dataset_pb2 import *
from swarm.api.v1.disk_pb2 import *
from swarm.api.v1.dispatcher_pb2 import *
from swarm.api.v1.domain_pb2 import *
from swarm.api.v1.drill_pb2 import *
from swarm.api.v1.image_pb2 import *
from swarm.api.v1.join_pb2 import *
from swarm.api.v1.logs_pb2 import *
from swarm.api.v1.managers_pb2 import *
from swarm.api.v1.network_pb2 import *
from swarm.api.v1.node_pb2 import *
from swarm.api.v1.pipe_pb2 import *
from swarm.api.v1.problem_pb2 import *
from swarm.api.v1.raft_pb2 import *
from swarm.api.v1.registry_pb2 import *
from swarm.api.v1.release_pb2 import *
from swarm.api.v1.secret_pb2 import *
from swarm.api.v1.service_pb2 import *
from swarm.api.v1.site_pb2 import *
from swarm.api.v1.snapshot_pb2 import *
from swarm.api.v1.standby_pb2 import *
from swarm.api.v1.store_pb2 import *
from swarm.api.v1.task_pb2 import *
from swarm.api.v1.transfer_pb2 import *
from swarm.api.v1.types_pb2 import *
from swarm.api.v1.usage_pb2 import *
from swarm.api.v1.user_pb2 import *
from swarm.api.v1.volume_pb2 import *
