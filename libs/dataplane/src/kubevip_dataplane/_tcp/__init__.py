"""The relay of TCP connections, one client and one backend each."""
