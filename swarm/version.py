"""The version of the installed package, as shown by `swarmctl version`."""

from importlib.metadata import version

VERSION = version("swarm")
