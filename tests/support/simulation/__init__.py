"""Run the simulator's seeds and planted bugs, and simulate the certificate service."""
