"""The events that `swarmctl events` and Docker's clients show."""
