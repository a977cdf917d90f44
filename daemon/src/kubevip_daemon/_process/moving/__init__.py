"""`kubevip move`: gives a group to the node that the user names."""
