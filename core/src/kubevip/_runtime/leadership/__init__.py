"""Stands for groups: this node's fitness, and its campaign for each group."""
