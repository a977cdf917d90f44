"""How many addresses the announcers handle at once, so that neither the election nor the fence waits for them."""

#: Up to so many addresses, each has lines of its own in the log.
FEW = 4

#: So many frames are sent, reports made or addresses taken off in one turn. Each takes some ten microseconds.
PER_TURN = 64

#: So many addresses are put up, or taken into the fence, between two renewals of the fence: one thread does both. The
#: kernel goes through all addresses of a device for each new one; beside three thousand a batch takes 10 ms.
BATCH = 128

#: So many addresses have their lifetime renewed at a time, where a fence silences abandoned addresses.
RENEWED_AT_ONCE = 100

#: A node on standby asks for so many addresses in a row; the holder announces an address for each probe.
ASKED_AT_ONCE = 20
