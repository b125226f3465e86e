"""The runtime driver that runs tasks as plain processes, without isolation."""
