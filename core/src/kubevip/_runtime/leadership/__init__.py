"""Stands for groups: how fit this node is, and what it does when it wins or loses one."""
