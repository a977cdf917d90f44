"""The leader's own decisions: which member holds each group, and which members vote."""
