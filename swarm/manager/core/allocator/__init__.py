"""Allocate published ports, subnets, addresses, node numbers and revision numbers."""
