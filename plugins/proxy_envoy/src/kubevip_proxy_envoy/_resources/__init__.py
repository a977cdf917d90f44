"""Envoy's configuration, as its files have it (API version 3). Pure."""
