"""The few plugin names that the core has to know. No other module of the core names a plugin.

These names are part of the released interface, so a third party's plugin may take any of these roles.
"""

#: The plugin that reads the file of `--config`, and the name of that configuration source. The core needs the name
#: before it loads any plugin, because `--plugins` must not leave this plugin out.
FILE_SOURCE = "file"

#: The plugin that `--plugins` never leaves out, so that `kubevip history` works on every node.
BASE_PLUGIN = "commands"

#: The announcers of a virtual IP whose configuration lists none.
DEFAULT_ANNOUNCERS = ("address", "arp")

#: The request that asks an announcer whether another node answers for the addresses of a group; see `SupportsRequests`.
LOOK = "look"

#: The request that asks an announcer to overlook a fault which only the group's holder can test.
RETRY = "retry"
