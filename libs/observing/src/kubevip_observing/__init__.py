"""Shared code for plugins that check or report a node's state: a small HTTP server and client, and group changes."""
