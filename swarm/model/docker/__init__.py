"""Convert between protobuf messages and the Docker Engine API's JSON.

`inspect` prints this JSON, and the Engine API server sends it to Docker's clients. Keys, omitted
fields and units follow moby's api/types/swarm and were checked against a Docker daemon.
"""
