"""Networks, domains and their certificates."""
