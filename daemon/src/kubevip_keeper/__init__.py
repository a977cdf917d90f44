"""The keeper: the small parent process of a kubevip daemon. The command `kubevip` starts here.

The keeper holds the lock of the state directory, starts the control process (the daemon itself), and forwards signals
to it. If the control process dies or hangs, the keeper runs its cleanup actions, such as removing the virtual IPs, and
starts a new control process. The keeper imports only a small part of the standard library, because it runs for as long
as the machine and must never be the part that fails.
"""
