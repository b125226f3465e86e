"""The interface to container runtimes, and the tools that confine and watch their processes."""
