"""The cleanup action ("will"): if the control process dies, its parent process revokes the etcd lease."""
