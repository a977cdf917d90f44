"""The commands `check`, `plan`, `doctor`, `reload`, `help` and `completion`."""
