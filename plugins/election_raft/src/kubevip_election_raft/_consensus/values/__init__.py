"""The values that the protocol is made of: entries of the log, messages, timing values, and the results of a step."""
