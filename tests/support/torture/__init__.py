"""Injects faults into real managers and checks that the clients' history is linearizable.

See docs/about/torture.md. Usage:

    make torture [MANAGERS=3|5] [MINUTES=10] [SEED=S] [FAULTS=kill,pause,...] [OUT=folder]
"""
