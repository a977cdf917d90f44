"""Lists all blocks of plugin settings in a configuration, each with its place in the file.

The reviews in this package search these sections for file names, certificates and references to other objects.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Iterator

    from kubevip._contract.places import Places
    from kubevip._runtime.resolved import Resolved


def list_sections(resolved: Resolved) -> Iterator[tuple[object, Places]]:
    """Yield the settings of each plugin in use, and of each group, virtual IP and load balancer.

    The items in `Resolved.parts` are left out, because they come from Kubernetes and have no file.
    """
    for instance in resolved.instances:
        yield instance.config, instance.places
    for group in resolved.groups:
        yield group.placement, group.places
    for vip in resolved.vips:
        for name, options in vip.options.items():
            yield options, vip.places.below("announce", vip.announcers.index(name), name)
    for balancer in resolved.load_balancers:
        for name, options in balancer.options.items():
            yield options, balancer.places.below(name)
        if balancer.health_check is not None:
            yield balancer.health_check, balancer.places.below("healthCheck")
