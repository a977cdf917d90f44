"""Keeps work on time: the priority of this process, when it collects garbage, and how many threads it may use."""
