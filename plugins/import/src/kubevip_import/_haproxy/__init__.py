"""Converts haproxy.cfg: frontends, backends, their checks and their rules."""
