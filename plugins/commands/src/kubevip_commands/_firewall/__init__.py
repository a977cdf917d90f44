"""Finds the ports that this machine's firewall closes, for `doctor`, and the commands that open them, for `plan`.

A machine cannot send a packet to itself from outside. So these modules read the rules from nf_tables, and follow a
made-up packet through them. They change nothing.
"""
