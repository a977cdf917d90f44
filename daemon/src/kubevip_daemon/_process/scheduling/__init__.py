"""Keeps the heartbeat on time: the priority of this process, and when it collects garbage."""
