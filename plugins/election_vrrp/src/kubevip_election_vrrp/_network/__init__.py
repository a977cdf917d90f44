"""The sockets of the election: for adverts, for the last will, and for neighbours on the segment."""
