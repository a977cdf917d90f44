"""The command `kubevip manager`, and what it checks before it starts the daemon."""
