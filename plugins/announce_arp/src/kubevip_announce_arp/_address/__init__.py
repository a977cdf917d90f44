"""The announcer "address": adds virtual IPs to interfaces, removes them, and cleans up after a crash."""
