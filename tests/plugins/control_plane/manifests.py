"""Prints a manifest for Services, and resolves the configuration in it."""

import argparse

from kubevip import Kind
from kubevip._plugins.registry import PluginRegistry
from kubevip_control_plane._manifest import objects
from kubevip_control_plane._manifest.command import configure, read_options
from kubevip_control_plane._manifest.pod import CONFIGURATION
from kubevip_daemon._config.resolve import resolve
from kubevip_source_file._reading import read_configuration
from kubevip_source_k8s.plugin import K8S

SERVICES = "daemonset --services --pool global=192.0.2.0/28"
REGISTRY = PluginRegistry.load(None)


def manifest(line):
    parser = argparse.ArgumentParser()
    configure(parser)
    return getattr(objects, line.split()[0])(read_options(parser.parse_args(line.split())))


def resolved(line):
    """Return the configuration as a node resolves it, with the instances that its source brings along."""
    places = [{**it.get("data", {}), **it["metadata"].get("annotations", {})} for it in manifest(line)]
    (text,) = (it[key] for it in places for key in ("config.yaml", CONFIGURATION) if key in it)
    desired, warnings = read_configuration(text.encode(), "config.yaml", {})
    source = resolve((desired,), REGISTRY).instance(Kind.SOURCE, "k8s")
    found = resolve((desired, *([K8S.foresee(source.config)] if source else ())), REGISTRY)
    assert (warnings, found.problems) == ((), ())
    return found
