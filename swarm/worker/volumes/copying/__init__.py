"""Copy volumes on this node, and stream them to other nodes (docs/design/data.md)."""
