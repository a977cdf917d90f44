"""Automatic certificates by ACME (RFC 8555), for all members of a cluster."""
