"""Where the data is, and who may write to it (decision 46)."""
