"""The modules that talk to the kernel."""
