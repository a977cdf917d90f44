"""The etcd election: the node with the oldest candidate key holds a group of virtual IPs."""
