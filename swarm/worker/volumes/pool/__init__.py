"""The node's btrfs pool (docs/design/data.md)."""
