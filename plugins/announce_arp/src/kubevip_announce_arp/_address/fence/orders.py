"""Changes nftables sets by sending control packets, and waits until the kernel has applied them.

The fence is renewed many times a second. A normal nftables transaction would have to wait while another program loads
its rules. So the fence is renewed by "orders": packets on `lo` that make a rule change a set
(`kubevip_netfilter.nftables_orders`).

Each of the fence's two tables counts the orders that it has executed, and this module compares that counter with the
number sent. Reading a counter is not a transaction, and does not wait for one. Only the standard library is used,
because the keeper imports this module too.
"""

from __future__ import annotations

import time

from kubevip_announce_arp._address.fence.tables import DONE, FAMILIES
from kubevip_netfilter.nftables_sender import OrderSocket

TYPE_CHECKING = False  # importing typing would cost too much memory in a cleanup action
if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from kubevip_netfilter.nftables_socket import NftablesSocket

#: After this time an order may be lost. The kernel nearly always carries it out within `send`; under load it leaves
#: the frame to ksoftirqd, and drops it when netdev_max_backlog (1,000) frames wait.
TIMEOUT_SECONDS = 0.05
_FIRST_PAUSE_SECONDS = 0.00005
_MAX_PAUSE_SECONDS = 0.01
_CHUNK_SIZE = 128


class Orders:
    """Sends orders to the tables called `table`.

    :param families: the nftables families of these tables.
    :raises OSError: EPERM without CAP_NET_RAW.
    """

    def __init__(
        self,
        netlink: NftablesSocket,
        table: str,
        sleep: Callable[[float], None] = time.sleep,  # noqa: TID251 in the fence's own thread, or in the keeper
        open_socket: Callable[[int], OrderSocket] = OrderSocket,
        families: Sequence[int] = FAMILIES,
    ) -> None:
        self._netlink = netlink
        self._table = table
        self._sleep = sleep
        self._families = families
        self.sockets = [open_socket(family) for family in families]
        self._counters: Sequence[bytes | None] = ()
        # The expected counter of each table; None while an order may be in flight.
        self._sent: Sequence[int | None] | None = None

    def begin(self, secret: bytes) -> None:
        """Send all further orders to the tables that have this secret. No order to them may be in flight."""
        self._sent = None
        for sock in self.sockets:
            sock.use(secret)
        self._counters = [self._netlink.find_counter(family, self._table, DONE) for family in self._families]
        counted = self._count()
        self._sent = None if None in counted else counted

    def carry_out(
        self,
        orders: Sequence[bytes],
        timeout_seconds: float = TIMEOUT_SECONDS,
        keeps_waiting: Callable[[], bool] = lambda: False,
    ) -> bool:
        """Return whether both tables have carried out all orders. After one failure nothing is sent until `begin`.

        :param keeps_waiting: extends the wait beyond `timeout_seconds`, for as long as it returns True.
        """
        for start in range(0, len(orders), _CHUNK_SIZE):
            sent = self._sent
            self._sent = None
            if sent is None:
                return False
            chunk = orders[start : start + _CHUNK_SIZE]
            try:
                for sock in self.sockets:
                    for order in chunk:
                        sock.order(order)
            except OSError:
                return False
            sent = [(count or 0) + len(chunk) for count in sent]
            if not self._wait_for(sent, timeout_seconds, keeps_waiting):
                return False
            self._sent = sent
        return True

    def close(self) -> None:
        """Close the sockets."""
        for sock in self.sockets:
            sock.close()

    def _wait_for(self, sent: Sequence[int | None], timeout_seconds: float, keeps_waiting: Callable[[], bool]) -> bool:
        """Wait for the counters. This counts pauses, not time, so that a process that was frozen checks once more."""
        pause = _FIRST_PAUSE_SECONDS
        waited = 0.0
        while (counted := self._count()) != sent:
            if None in counted or (waited > timeout_seconds and not keeps_waiting()):
                return False
            self._sleep(pause)
            waited += pause
            pause = min(2 * pause, _MAX_PAUSE_SECONDS)
        return True

    def _count(self) -> list[int | None]:
        """Return how many orders each table has carried out; None for one that is gone."""
        return [None if counter is None else self._netlink.read_counter(counter) for counter in self._counters]
