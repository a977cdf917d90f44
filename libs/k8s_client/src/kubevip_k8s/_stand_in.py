"""`StandIn`, the released name of `kubevip.StaticSource`."""

from kubevip import StaticSource as StandIn

__all__ = ["StandIn"]
