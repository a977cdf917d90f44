"""Turns plain values, as YAML and JSON have them, into configuration classes, strictly."""
