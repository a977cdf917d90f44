"""Turns Services and ConfigMaps into virtual IPs and load balancers. No I/O."""
