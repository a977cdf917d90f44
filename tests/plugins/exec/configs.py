"""Reads the keys of the plugin `exec`."""

from kubevip import Section, structure


def config(provider, **keys):
    return structure(Section(provider="exec", data=keys), provider.config)
