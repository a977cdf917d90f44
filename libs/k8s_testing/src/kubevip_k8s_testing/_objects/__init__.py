"""The server's handling of objects: defaults, rules, changes, versions."""
