"""A gRPC server without TLS. Its only method returns the request."""

from concurrent.futures import ThreadPoolExecutor

import grpc

if __name__ == "__main__":
    methods = {"Echo": grpc.unary_unary_rpc_method_handler(lambda request, _: request)}
    handler = grpc.method_handlers_generic_handler("test", methods)
    server = grpc.server(ThreadPoolExecutor(2), [handler])
    server.add_insecure_port("0.0.0.0:3000")
    server.start()
    server.wait_for_termination()
