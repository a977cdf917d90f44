"""The cleanup action under its released name, which the keeper of another release imports in an upgrade or rollback."""

from kubevip_announce_arp._address.assigning.will import withdraw

__all__ = ["withdraw"]
