"""Start, stop, connect and expire single containers, such as those of `swarmctl run`."""
