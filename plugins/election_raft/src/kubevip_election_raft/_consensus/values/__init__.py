"""The values that the protocol is made of: entries of the log, messages, time spans, and the results of a step."""
