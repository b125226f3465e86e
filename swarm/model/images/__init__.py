"""Image references, manifests, platforms and registry logins."""
