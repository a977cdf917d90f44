"""The commands that explain: `check`, `plan`, `doctor`, `help` and `completion`."""
