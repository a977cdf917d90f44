"""Whether this node may hold an address: its ban, its subnets, and the Leases of a previous installation. No I/O."""
