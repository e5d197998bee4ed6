"""Links, servers and calls over gRPC."""
