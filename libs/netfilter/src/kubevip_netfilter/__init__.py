"""Netlink and nf_tables for kubevip's plugins: messages as bytes, a socket, transactions.

Takeovers and last wills (`Host.will`) use these modules, so all but `machine` import the standard library only.
docs/libraries.md compares them with pyroute2.
"""
