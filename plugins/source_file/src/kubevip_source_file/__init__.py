"""Reads kubevip's configuration from a file, in the native format or in the original format of kube-vip."""
