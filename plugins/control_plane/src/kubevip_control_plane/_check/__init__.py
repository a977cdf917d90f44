"""The health check "apiserver": asks the API server of this node whether it is ready."""
