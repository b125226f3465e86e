"""Real parts of one agent, without a cluster around them."""
