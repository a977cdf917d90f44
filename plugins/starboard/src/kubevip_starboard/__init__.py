"""Maintains packet filter rules that let traffic bypass kube-proxy and reach kubevip's listeners."""
