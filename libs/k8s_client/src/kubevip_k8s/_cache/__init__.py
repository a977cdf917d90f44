"""Local caches of Kubernetes objects, which a list and a watch keep up to date."""
