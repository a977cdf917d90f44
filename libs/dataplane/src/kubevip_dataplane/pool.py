"""The API for the part of a proxy plugin that runs in the control process.

A plugin starts its worker processes with `open_pool`, and gives the core a `WorkerProxy`, which opens listeners in
those workers. Proxies that relay elsewhere, such as in the kernel, use single parts: `BackendWatch` for DNS and health
checks, and `HealthReporter` for reports. `kubevip_dataplane.worker` is the API for the workers' side.
"""

from __future__ import annotations

from kubevip_dataplane._backends.active import Inactive, SingleBackend, find_spare_backups
from kubevip_dataplane._backends.choice import MachineRendezvous, Rendezvous, RoundRobin
from kubevip_dataplane._backends.health import HealthReporter, Traffic, read_requests
from kubevip_dataplane._control.listening import close_sockets, reserve_port, show_place
from kubevip_dataplane._control.port_owner import read_proc_address
from kubevip_dataplane._control.proxy import WorkerProxy
from kubevip_dataplane._control.serving import serve
from kubevip_dataplane._control.standby import stand_by
from kubevip_dataplane._control.watching import BackendWatch
from kubevip_dataplane._control.workers.pool import WorkerPool, open_pool, usable_cpus
from kubevip_dataplane._control.workers.spawn import WorkerProcess, show_status
from kubevip_dataplane._messages import Message

__all__ = [
    "BackendWatch",
    "HealthReporter",
    "HealthTeller",
    "Inactive",
    "MachineRendezvous",
    "Message",
    "Rendezvous",
    "RoundRobin",
    "SingleBackend",
    "Traffic",
    "WorkerPool",
    "WorkerProcess",
    "WorkerProxy",
    "close_sockets",
    "find_spare_backups",
    "open_pool",
    "read_proc_address",
    "read_requests",
    "reserve_port",
    "serve",
    "show_place",
    "show_status",
    "stand_by",
    "usable_cpus",
]

#: The released name of `HealthReporter`.
HealthTeller = HealthReporter
