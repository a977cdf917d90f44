"""Validates and runs the commands that a user configures, such as health checks and hooks."""
