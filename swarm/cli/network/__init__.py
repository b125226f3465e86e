"""`swarmctl network`: overlay networks that connect tasks across nodes."""
