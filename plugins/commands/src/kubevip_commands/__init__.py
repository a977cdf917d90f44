"""The commands `check`, `plan`, `doctor`, `history`, `events`, `help` and `completion`, and the history observer."""
