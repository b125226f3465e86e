"""Wait for services, stacks and jobs, and report their progress. Start at convergence.py."""
