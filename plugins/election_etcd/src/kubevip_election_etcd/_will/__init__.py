"""The cleanup action ("will"): if the control process dies, the keeper revokes the etcd lease."""
