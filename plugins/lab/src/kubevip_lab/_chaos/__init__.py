"""`kubevip lab chaos`: applies random faults and maintenance, and tracks the holders of each address."""
