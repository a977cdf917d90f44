"""Serves Prometheus metrics, and liveness and readiness probes, for a running kubevip."""
