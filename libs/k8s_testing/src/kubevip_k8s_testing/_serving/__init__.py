"""How clients reach the fake Kubernetes API server: discovery, watches, injected faults, and credentials."""
