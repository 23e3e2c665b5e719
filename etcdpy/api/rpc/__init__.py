"""The client port: connections, gRPC, the gRPC services, and HTTP endpoints."""
