"""Commands for the whole cluster, such as init, join, backup and certificates."""
