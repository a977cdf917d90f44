"""Finds the ports that the local firewall blocks. `doctor` reports them, and `plan` prints commands that open them.

A machine cannot test its firewall with a real packet, because the packet would have to come from outside. These modules
therefore read the rules from nf_tables, and simulate a packet's path through the rules. They never change the firewall.
"""
