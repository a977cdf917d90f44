"""Warnings about Services that change neither the desired state nor the readiness of this node."""
