"""The texts about the cluster for operators, in `status`, `check`, `doctor` and the log."""
