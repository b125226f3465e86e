"""The gRPC services for agents, other managers and joining machines."""
