"""The programs under test (kubevip and other products), and the servers that they need."""
