"""Stand-ins for the parts that a unit test doesn't run."""
