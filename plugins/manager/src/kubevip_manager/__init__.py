"""Runs kubevip from the variables and flags of a kube-vip manifest."""
