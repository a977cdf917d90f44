"""Builds the directory that has kubevip with its own Python, and wraps it as .deb, .rpm and .tar.gz."""
