"""`kubevip uninstall`: removes what kubevip has written into objects that are not of its manifest."""
