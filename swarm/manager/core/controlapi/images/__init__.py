"""Stored images, the cluster's registry, and logins for other registries."""
