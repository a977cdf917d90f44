"""The program `kubevip`: its command line, its configuration and its process. All of it is private."""
