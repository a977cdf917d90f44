"""A kubevip plugin with the health checks tcp, http, dns and process, which fail over when a local service fails."""
