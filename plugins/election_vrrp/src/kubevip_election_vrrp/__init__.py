"""The election "vrrp": two machines are enough, and one of them may run keepalived."""
