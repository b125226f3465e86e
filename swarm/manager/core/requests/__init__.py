"""A user's request on its way to the log: routing, rights and the audit record."""
