"""The simulated users, and the requests that they send."""
