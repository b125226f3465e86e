"""Random stories of user commands, which must never lose or hide data."""
