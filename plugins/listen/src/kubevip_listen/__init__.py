"""The command `kubevip listen`, which shows which machines claim which IP addresses on a network segment."""
