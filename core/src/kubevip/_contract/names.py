"""The few names that the core and plugins have agreed on. No other module of the core names a plugin.

These names are part of the released interface, so a third party's plugin may take any of these roles.
"""

#: The entry point, the provider and the instance that `--config` stands for. The core needs the name before it loads a
#: plugin, because `--plugins` must not leave this one out.
FILE_SOURCE = "file"

#: The entry point that `--plugins` never leaves out, so that every node has a history.
BASE_PLUGIN = "commands"

#: The announcers of a virtual IP whose source lists none.
DEFAULT_ANNOUNCERS = ("address", "arp")

#: The request that asks an announcer whether another node answers for the addresses of a group; see `SupportsRequests`.
LOOK = "look"
