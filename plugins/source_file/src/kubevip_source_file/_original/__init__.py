"""kube-vip's own format of its first year: its shape, the variables that override it, and its reader."""
