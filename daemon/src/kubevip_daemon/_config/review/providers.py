"""Lets each installed provider warn about a file, because a provider that the file leaves out is asked nothing else."""

from __future__ import annotations

from typing import TYPE_CHECKING

from kubevip._contract.places import Place, Problem, Severity

if TYPE_CHECKING:
    from collections.abc import Iterator

    from kubevip._contract.desired import Desired
    from kubevip._plugins.registry import PluginRegistry
    from kubevip_daemon._config.options import Options


def collect_reviews(file: Desired, options: Options, registry: PluginRegistry) -> Iterator[Problem]:
    """Yield the warnings of every `Provider.review`. May block."""
    for plugin in registry.plugins:
        for _, provider in plugin.providers:
            if provider.review is not None and file.text:
                for message in provider.review(file.text, options.state_dir):
                    yield Problem(place=Place(file=str(options.config)), message=message, severity=Severity.WARNING)
