"""How the fake Kubernetes API server handles objects: defaults, validation, RBAC, patches and storage."""
