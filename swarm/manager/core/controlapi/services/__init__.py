"""Services and containers, and the validation of their specs. Start at service.py."""
