"""The implementation of `kubevip.testing`. All of it is private."""
