"""The headers, limits and rejections that both ends of a gRPC call know."""
