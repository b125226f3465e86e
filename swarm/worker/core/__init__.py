"""The pure state machines of the agent, which take events and return effects."""
