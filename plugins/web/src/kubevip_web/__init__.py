"""A page that shows a running kubevip to people: the holder of each address, members, load balancers, takeovers."""
