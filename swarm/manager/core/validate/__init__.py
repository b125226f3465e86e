"""Pure functions that validate API requests and turn them into store transactions.

There is one module per object type. Invalid requests raise `InvalidRequest`.
"""
