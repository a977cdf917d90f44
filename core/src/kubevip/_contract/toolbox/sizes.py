"""How much the core does at once. All sizes keep a turn of the event loop short, so that leases are renewed in time."""

#: Up to so many addresses or groups, each has lines of its own in the log.
FEW = 4

#: With more addresses a node starts in stages, without real time and with fewer garbage collections.
MANY = 200

#: So many items are handled in one turn: items that take 0.1 ms or wake a task; items that take 0.01 ms; and tasks that
#: start or stop, which goes on for several turns.
PER_TURN, CHEAP_PER_TURN, TASKS_PER_TURN = 20, 200, 10

#: So many addresses pass from one announcer to the next at a time.
BATCH = 128

#: The pause between two turns of deferred work, which leaves the processor to the election.
PAUSE_SECONDS = 0.03

#: A large takeover comes in parts, which are closer together than this. Deferred work waits for the last part.
BETWEEN_PARTS_SECONDS = 0.06

#: A node rests after it has silenced addresses, because the next holder may share its processors. Clients that are
#: reset afterwards find the next holder, which needs a little longer for each address and each group.
REST_SECONDS, REST_SECONDS_PER_ADDRESS, REST_SECONDS_PER_GROUP = 0.05, 0.00015, 0.0003
