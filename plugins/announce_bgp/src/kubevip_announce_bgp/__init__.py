"""Virtual IPs as routes: the announcers "bgp" and "route", and the election "anycast"."""
