"""The agent's session with a manager, and what travels over it."""
