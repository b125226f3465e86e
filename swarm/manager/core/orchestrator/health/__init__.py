"""What a service and its sites are judged by."""
