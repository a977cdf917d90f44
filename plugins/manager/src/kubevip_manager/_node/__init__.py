"""The source "manager": the duties of kube-vip that a file cannot express."""
