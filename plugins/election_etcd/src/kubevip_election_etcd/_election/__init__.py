"""Elects the holder of each group, without input or output: candidates stand in line, and the first one holds."""
