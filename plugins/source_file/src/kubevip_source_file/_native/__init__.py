"""The native format (`apiVersion: kubevip/v1`): its shape, and its reader."""
