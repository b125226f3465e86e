"""The runtime driver for the Docker Engine API, which also works with Podman's socket."""
