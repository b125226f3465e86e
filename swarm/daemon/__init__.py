"""Operating system support for swarmd and its agent: disk, priority, keepalive, sockets."""
