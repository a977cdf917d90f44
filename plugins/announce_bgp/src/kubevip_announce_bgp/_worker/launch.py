"""Runs ExaBGP with few capabilities and no sessions. ExaBGP starts the worker (`speaker.py`), which adds them."""

from __future__ import annotations

import logging
import os
import pwd
import sys
from typing import Any

from kubevip_announce_bgp._worker import adapters, confinement
from kubevip_announce_bgp._worker.speaker import FILE_NAME, configure

_SETTINGS = {
    "EXABGP_ENVFILE": os.devnull,
    "exabgp_api_cli": "false",
    "exabgp_api_respawn": "false",
    "exabgp_api_terminate": "true",
    "exabgp_daemon_umask": "0077",
    "exabgp_log_enable": "false",  # its errors quote the configuration, with passwords
    "exabgp_reactor_speed": "5",  # an idle loop turns every 50 ms; commands and packets wake it
}


def main() -> int:
    """Run ExaBGP until it is killed."""
    confinement.keep_only(confinement.CAP_DAC_OVERRIDE, confinement.CAP_NET_BIND_SERVICE, confinement.CAP_NET_RAW)
    confinement.die_with_parent()
    for name in [name for name in os.environ if name.lower().startswith("exabgp")]:
        del os.environ[name]
    os.environ.update(_SETTINGS, exabgp_daemon_user=pwd.getpwuid(0).pw_name)  # its default may not exist here
    configure(())
    adapters.adapt_exabgp()

    from exabgp.configuration.configuration import Configuration
    from exabgp.environment import getenv
    from exabgp.logger import log
    from exabgp.reactor.loop import Reactor

    exabgp: Any = (log, getenv, Configuration, Reactor)  # Any: it has no annotations
    logger, settings, configuration, make_reactor = exabgp
    logger.init(settings())
    logging.disable()  # some lines ignore the setting
    directory = os.getcwd()
    reactor = make_reactor(configuration([FILE_NAME]))
    os.chdir(directory)  # the reactor has left it, and the worker needs it
    reactor._poller = adapters.Poller()
    reactor.daemon.drop_privileges = lambda: True  # done above; another user could not enter the directory
    return int(reactor.run())


if __name__ == "__main__":
    sys.exit(main())
