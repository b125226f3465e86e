"""The decisions behind the control API, named after SwarmKit's package.

A write request is validated and turned into a store transaction, or raises `InvalidRequest`. A read
request gets its answer from the store. There is one folder for each kind of object.
"""
