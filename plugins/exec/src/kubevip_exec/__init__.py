"""A kubevip plugin that runs commands: as health checks, as event hooks, and before and after a failover."""
