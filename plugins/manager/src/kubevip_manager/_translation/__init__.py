"""Turns the variables and flags of kube-vip into a native configuration, or into a manifest. No input or output."""
