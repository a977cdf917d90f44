"""Linux networking for kubevip's plugins: netlink, nf_tables, ARP and NDP frames, BGP values, and the boot clock.

Failovers and the keeper's cleanup actions (`Host.will`) use these modules. So all of them except `address_changes`,
`clock`, `kept_table`, `machine` and `neighbours` import only the standard library. docs/explanation/architecture.md
compares them with pyroute2.
"""
