"""The commands `check`, `plan`, `doctor`, `help` and `completion`."""
