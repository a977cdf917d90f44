"""A kubevip plugin that runs Envoy to balance HTTP/2, HTTP/3 and gRPC."""
