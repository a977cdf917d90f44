"""A client for etcd's gRPC API. It uses one endpoint at a time."""
