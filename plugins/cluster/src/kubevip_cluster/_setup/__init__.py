"""The steps by which `init`, `join` and `leave` change this machine."""
