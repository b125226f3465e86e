"""The agent's gRPC services. Start at server.py, and see guard.py for who may call what."""
