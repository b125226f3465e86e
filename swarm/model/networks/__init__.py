"""Networks, address ranges and published ports."""
