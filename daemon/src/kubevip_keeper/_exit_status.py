"""The exit statuses of all `kubevip` commands; 69, 77 and 78 are as in sysexits(3)."""

BAD_RESULT = 1  # the command ran, and failed or found a problem
USAGE = 2
NO_DAEMON = 69
NOT_PERMITTED = 77
REFUSED = 78  # the configuration or a plugin is invalid
