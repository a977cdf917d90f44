"""The output of the keeper (the daemon's parent process): its log, and its reports to systemd."""
