"""The drivers that implement `swarm.worker.runtime.driver`. Start at select.py."""
