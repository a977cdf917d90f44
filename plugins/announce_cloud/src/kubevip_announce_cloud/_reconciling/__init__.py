"""The announcer that keeps a cloud pointing at the holder, by any driver."""
