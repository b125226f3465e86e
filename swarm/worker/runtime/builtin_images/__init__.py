"""The demo and probe images, which every node can build without a registry."""
