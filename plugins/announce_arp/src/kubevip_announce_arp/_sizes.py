"""Batch sizes for assigning and announcing thousands of virtual IPs.

Work is split into batches so that it never delays the election, or the renewal of the fence.
"""

#: Up to this many addresses, each address gets its own log lines.
FEW = 4

#: How many frames, reports or removals are handled before other work may run. Each takes about 10 microseconds.
CHUNK_SIZE = 64

#: How many addresses are added, or fenced, between two renewals of the fence, because one thread does both. The kernel
#: scans all addresses of an interface for each new one. With 3,000 existing addresses a batch takes 10 ms.
BATCH = 128

#: How many addresses have their lifetime renewed at a time, if a fence blocks abandoned addresses.
RENEWED_AT_ONCE = 100

#: The same for IPv6, for which a renewal costs the kernel ten times as much: 0.3 ms with 1,000 assigned addresses.
IPV6_RENEWED_AT_ONCE = 20

#: How many probes a standby node sends in a row. The holder answers each probe with an announcement.
ASKED_AT_ONCE = 20
