"""Tests of networks on real clusters, whose machines are Linux namespaces. They need root."""
