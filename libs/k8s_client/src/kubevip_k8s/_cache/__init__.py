"""Copies of collections of objects, kept up to date."""
