"""The test kit for authors of plugins: fakes that record their calls, virtual time, and conformance checks.

Call the `check_...` function for your kind of plugin in your own tests. The function uses your plugin as kubevip's core
would. If your plugin breaks one of the rules in `kubevip.abc`, the function raises an AssertionError that names the
rule. The error messages call such a rule a "duty".

This module needs neither pytest nor trio. The daemon runs on asyncio, so it is enough to run the checks on asyncio.
"""

from kubevip_testing._checks.agents import check_agent, check_observer
from kubevip_testing._checks.announcers import Wire, check_announcer
from kubevip_testing._checks.config_sources import Edits, check_source
from kubevip_testing._checks.elections import check_election
from kubevip_testing._checks.handover import Store, check_handover
from kubevip_testing._checks.health_checks import check_health_check
from kubevip_testing._checks.plugins import check_plugin, check_provider, undocumented_fields
from kubevip_testing._checks.proxies import check_proxy
from kubevip_testing._clock import VirtualTimeLoop
from kubevip_testing._fakes import (
    FakeAnnouncer,
    FakeProxy,
    FakeStandbyProxy,
    ManualElection,
    ManualTenure,
    Recorder,
    make_host,
    make_tenure,
)
from kubevip_testing._ports import free_port
from kubevip_testing._relay import Relay, relay
from kubevip_testing._running import RunningApp, running_app

__all__ = [
    "Edits",
    "FakeAnnouncer",
    "FakeProxy",
    "FakeStandbyProxy",
    "ManualElection",
    "ManualTenure",
    "Recorder",
    "Relay",
    "RunningApp",
    "Store",
    "VirtualTimeLoop",
    "Wire",
    "check_agent",
    "check_announcer",
    "check_election",
    "check_handover",
    "check_health_check",
    "check_observer",
    "check_plugin",
    "check_provider",
    "check_proxy",
    "check_source",
    "free_port",
    "make_host",
    "make_tenure",
    "relay",
    "running_app",
    "undocumented_fields",
]
