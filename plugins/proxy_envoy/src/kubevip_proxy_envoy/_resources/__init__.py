"""Builds Envoy's configuration (API version 3) as JSON values. This package does no I/O."""
