"""Defines the keys of the native configuration format (`apiVersion: kubevip/v1`), and reads files in that format."""
