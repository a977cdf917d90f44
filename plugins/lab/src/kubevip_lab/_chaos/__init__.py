"""`kubevip lab chaos`: applies random faults and maintenance to a test cluster, and checks that it keeps serving."""
