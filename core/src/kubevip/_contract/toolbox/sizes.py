"""Limits on how much work the core does at once, for nodes with thousands of addresses.

A "turn" is one iteration of the event loop. These limits keep each turn short, so that the election renews its leases
in time. "Deferred work" is work that no client waits for, such as logging; see `_runtime/work_queue.py`.
"""

#: Up to this many addresses or groups, the log has separate lines for each; more are summarized.
FEW = 4

#: With more addresses a node starts in stages, without real-time priority and with fewer garbage collections.
MANY = 200

#: The number of items that one turn handles. PER_TURN is for items that take 0.1 ms or wake a task, and CHEAP_PER_TURN
#: for items that take 0.01 ms. TASKS_PER_TURN is for starting or stopping tasks, which takes several turns.
PER_TURN = 20
CHEAP_PER_TURN = 200
TASKS_PER_TURN = 10

#: During a failover, the plugins that assign and announce addresses get this many addresses in one call.
BATCH = 128

#: An edit stops this many units at a time. Small batches protect the others' leases, but delay units that restart.
STOP_BATCH = 20

#: The pause between two turns of deferred work, or two batches of stopping units. It leaves the CPU to the election.
PAUSE_SECONDS = 0.03

#: A large failover arrives in batches that are closer together than this. Deferred work waits for the last batch.
BETWEEN_PARTS_SECONDS = 0.06

#: A node stays idle for a moment after it has silenced addresses, because the next holder may share its CPUs. Clients
#: that are reset after this pause reach the next holder, which needs a little longer for each address and each group.
REST_SECONDS = 0.05
REST_SECONDS_PER_ADDRESS = 0.00015
REST_SECONDS_PER_GROUP = 0.0003
