"""Reads the original configuration format of kube-vip 0.1, and the environment variables that override its keys."""
