"""The source "manager": the features of kube-vip that a static configuration cannot express."""
