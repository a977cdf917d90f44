"""The limits on the work of one step, which keep the heartbeat on time with thousands of groups.

A step is one call of the raft state machine. Each member *offers* to hold the groups that it could serve, and the
leader *places* (assigns) each group on one member. That member asks the voters for promises with every heartbeat.
"""

# Offering groups

#: The maximum number of groups per member. A heartbeat names every held group, and encoding this many takes a large
#: part of its 50 ms. Any message about this many groups fits into a frame.
MAX_GROUPS = 3000

#: The minimum pause, per group, before a member sends its offers again. At startup groups arrive one by one, and each
#: sending of all offers costs this member and every peer a large part of that time.
OFFER_SECONDS_PER_GROUP = 1e-4

#: The further pause, per address, after a member has sent changed addresses. Each voter compares all of them.
OFFER_SECONDS_PER_ADDRESS = 2e-5

#: While more groups than this arrive within GATHER_SECONDS, the member is busy starting them. It offers them
#: afterwards, when it has time to keep a lease.
FEW_STARTING_GROUPS = 4
GATHER_SECONDS = 0.02

#: A stopping leader with more groups than this resigns FAILOVER_SECONDS after its groups have moved. It is then busy
#: for seconds, and would mistake healthy members for silent ones.
MANY_GROUPS = 100
FAILOVER_SECONDS = 0.2

#: The number of candidacies that get their reports in one iteration of the event loop.
REPORTS_PER_ITERATION = 128

# Messages and the log

#: A vote carries the voter's offers up to this number, because more would delay the vote. A voter with more offers
#: sends them to all other voters in advance, whenever they change.
OFFERS_PER_VOTE = 64

#: The log is compacted at this many committed entries, or when they place MAX_COMMITTED_GROUPS groups.
MAX_COMMITTED_ENTRIES = 256
MAX_COMMITTED_GROUPS = 8192

#: The limits on the entries in one message, and on the groups that they place. More follow after the response.
ENTRIES_PER_MESSAGE = 32
GROUPS_PER_MESSAGE = 1024

#: A new leader asks only this many non-voters at a time for their offers, because each may send thousands.
NON_VOTERS_ASKED_AT_ONCE = 8

# Placing groups

#: Groups in one entry of the log; more go into several.
GROUPS_PER_ENTRY = 256

#: The number of groups that one step places among FEW_MEMBERS members, which takes a few milliseconds. The rest follow
#: after pending messages are handled. With more members the limit is lower, because each member is considered for each
#: group.
MAX_AT_ONCE = 1024
FEW_MEMBERS = 3

#: Members start many groups at different speeds, and the fastest member would get all of them. So if there are more new
#: groups than this, the leader waits an extra SETTLE_SECONDS_PER_GROUP for each.
FEW_NEW_GROUPS = 100
SETTLE_SECONDS_PER_GROUP = 0.001

#: While the old holder still serves its groups, they move in batches of this size, so that an address is down only
#: while its own batch moves. Batches of new groups are larger, because they are shared among all members.
GROUPS_PER_BATCH = 64
NEW_GROUPS_PER_BATCH = 128

#: Fewer groups move in smaller batches: at most this many batches, of at least MIN_BATCH_SIZE groups.
MAX_SMALL_BATCHES = 16
MIN_BATCH_SIZE = 16

#: The interval between two batches.
BATCH_SECONDS = 0.035

#: Rebalancing examines this many offers in one step, which takes a few milliseconds, and then pauses for PAUSE_SECONDS.
MAX_OFFERS_PER_STEP = 3000
PAUSE_SECONDS = 0.5

# Promises

#: A response that refuses more groups than this is used only if the quorum needs it.
FEW_REFUSALS = 64

#: A voter discards expired promises each time its records have grown by this number.
FEW_RECORDS = 64

#: The minimum pause, per refused group, before a voter responds to a deferred request again. The groups may be released
#: one by one, and each response covers all of them.
ANSWER_SECONDS_PER_CLAIM = 2e-6
