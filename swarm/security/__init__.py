"""Certificates, join tokens, roles, TLS credentials and encryption at rest."""
