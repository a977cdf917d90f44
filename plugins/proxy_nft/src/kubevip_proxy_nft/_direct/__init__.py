"""Direct return: the node passes packets on, and backends answer their clients themselves."""
