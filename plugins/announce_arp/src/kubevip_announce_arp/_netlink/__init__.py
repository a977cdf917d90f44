"""rtnetlink for addresses: the messages that add and remove them, and a cache of the machine's interfaces."""
