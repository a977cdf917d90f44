"""The channel between members: requests and answers in JSON, over TLS 1.3 with the members' certificates."""
