"""Linux for kubevip's plugins: netlink, nf_tables, ARP and NDP frames, and the boot clock.

Takeovers and last wills (`Host.will`) use these modules, so all but `machine` and `clock` import the standard
library only. docs/libraries.md compares them with pyroute2.
"""
