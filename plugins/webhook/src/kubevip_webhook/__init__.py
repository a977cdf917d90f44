"""Posts to a URL when a node gains or loses a group; an observer of kubevip."""
