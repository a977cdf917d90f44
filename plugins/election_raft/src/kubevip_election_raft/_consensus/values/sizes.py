"""The limits on the work of one step, which keep the heartbeat on time with thousands of groups."""

# Offering groups

#: A member stands for no more: each heartbeat names every group that is held, and writing and reading so many takes a
#: good part of its 50 ms. Any message about them fits into a frame.
MOST_GROUPS = 3000

#: This member's offers are sent again no sooner than after so long for each group: at the start groups come one by one,
#: and sending all offers costs a good part of that time, here and at every peer.
OFFER_SECONDS_PER_GROUP = 1e-4

#: While more than a few groups come in so short a time, this member is busy starting them. It offers them afterwards,
#: when it has the time to keep a lease.
FEW_STARTING_GROUPS, GATHER_SECONDS = 4, 0.02

#: A leader that stops with more groups resigns once the others have taken over. It is busy for seconds then, and would
#: take punctual members for silent.
MANY_GROUPS, TAKEOVER_SECONDS = 100, 0.2

#: So many candidacies get their reports in one turn of the event loop.
REPORTS_PER_TURN = 128

# Messages and the log

#: A vote carries the voter's offers, unless they are more: a vote is not to wait for them. Then the voter sends them to
#: all others beforehand, whenever they change.
OFFERS_PER_VOTE = 64

#: So many committed entries become a snapshot, or fewer that place so many groups: a full file is written anew.
MOST_COMMITTED_ENTRIES, MOST_COMMITTED_GROUPS = 256, 8192

#: Entries in one message, and groups that they place; more follow when they are answered.
ENTRIES_PER_MESSAGE, GROUPS_PER_MESSAGE = 32, 1024

#: A new leader asks so many guests at once for their offers: each may have thousands to read.
GUESTS_ASKED_AT_ONCE = 8

# Placing groups

#: Groups in one entry of the log; more go into several.
GROUPS_PER_ENTRY = 256

#: So many are placed at once among a few members, in a few milliseconds; the others follow when messages were taken
#: that came meanwhile. Among many members they are fewer, as each of these is looked at for each group.
MOST_AT_ONCE, FEW_MEMBERS = 1024, 3

#: Members need different times to start many groups, and the fastest would get all. So more than a few new groups wait
#: for the other members, so much longer for each.
FEW_NEW_GROUPS, SETTLE_SECONDS_PER_GROUP = 100, 0.001

#: While the old holder still answers for its groups, so many of them move at a time: an address is then silent only for
#: the time that its own part takes. Groups that were never placed are shared by all members, so their parts are larger.
GROUPS_PER_PART, NEW_GROUPS_PER_PART = 64, 128

#: Fewer groups move in smaller parts: in so many parts at most, with so many groups in each at least.
MOST_SMALL_PARTS, SMALLEST_PART = 16, 16

#: The time from one part to the next.
PART_SECONDS = 0.035

#: So many offers are looked at in one go, in a few milliseconds, and so long is the pause after that.
MOST_LOOKS, PAUSE_SECONDS = 3000, 0.5

# Promises

#: An answer that refuses more groups is used only if it is needed.
FEW_REFUSALS = 64

#: Promises that are over are forgotten each time that there are so many more records.
FEW_RECORDS = 64

#: A request that waits for many groups is answered again no sooner than after so long for each of them: they may be
#: released one by one, and each answer is about all.
ANSWER_SECONDS_PER_CLAIM = 2e-6
