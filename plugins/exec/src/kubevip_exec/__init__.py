"""Commands as health checks, as hooks, and around an address; a plugin of kubevip."""
