"""The OCI distribution protocol. `remote` is a client, and the rest is the cluster's registry."""
