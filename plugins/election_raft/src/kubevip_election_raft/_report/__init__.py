"""Reports on the group for people: `status`, `check`, `doctor` and the log."""
