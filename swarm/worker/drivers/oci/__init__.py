"""The runtime driver that runs containers directly with runc or crun, without Docker."""
