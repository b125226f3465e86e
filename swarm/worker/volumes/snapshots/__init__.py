"""Takes, keeps, reads and clones the snapshots in the node's pool (docs/design/snapshots.md)."""
