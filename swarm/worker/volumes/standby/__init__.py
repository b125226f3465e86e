"""Copies and leases of the datasets that have a standby (docs/design/failover.md)."""
