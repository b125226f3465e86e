"""Control API methods for services, stacks and containers, and for the objects that they use."""
