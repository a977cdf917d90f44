"""Computes the changes from the current rules to the desired rules, for each backend. No I/O."""
