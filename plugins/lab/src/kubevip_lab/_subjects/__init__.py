"""The subjects of tests: kubevip and other products, with the servers that they need."""
