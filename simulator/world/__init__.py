"""Stand-ins for the machines, disks, network and time on which the real cores run."""
