"""Docker's own engine, client and registry."""
