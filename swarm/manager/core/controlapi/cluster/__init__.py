"""The cluster's settings and root, its nodes, its users and its notification channels."""
