"""The runtime makes this node match its configuration.

The reconciler (`reconciler.py`) runs one task for each plugin service, group, virtual IP and listener.
"""
