"""Tests of the monitoring stack, with real Prometheus on a cluster of five machines."""
