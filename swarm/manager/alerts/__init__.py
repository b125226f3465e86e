"""Follows the cluster's problems, and sends them to the notification channels."""
