"""Choose the nodes that keep each image."""
