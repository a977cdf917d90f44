"""The client certificate with which a static Pod logs in to the API server of its node."""
