"""Carries out the decisions of `_election`: keeps a connection, the lease and the view of the line."""
