"""Control API methods for the cluster as a whole, its nodes and its users."""
