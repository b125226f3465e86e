"""Everything that takes more than one call to the managers, sorted by noun.

swarmctl, the Engine API and the dashboard all use these functions. They take a `Client` and raise
SwarmError. They never print. They return their warnings, and report progress to a callback.
"""
