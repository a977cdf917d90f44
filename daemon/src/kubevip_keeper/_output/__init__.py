"""The output of the keeper: its log, and its reports to systemd."""
