"""Health checks that move an address with its service: tcp, http, process; a plugin of kubevip."""
