"""The announcer "virtual-routes": routes that the node has while it holds an address."""
