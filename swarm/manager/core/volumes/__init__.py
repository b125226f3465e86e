"""Where the data is, and who may write to it (docs/design/data.md)."""
