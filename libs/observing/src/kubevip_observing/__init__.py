"""Shared code for observers and checks: a small HTTP server and client, and tracking of group changes."""
