"""Reads credentials for the API: from kubeconfigs, service accounts, and commands that give tokens."""
