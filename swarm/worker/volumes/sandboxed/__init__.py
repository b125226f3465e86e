"""Our own programs that run inside the sandbox."""
