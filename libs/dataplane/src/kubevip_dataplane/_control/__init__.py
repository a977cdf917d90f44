"""The control process's side: keeps workers running, opens sockets, and passes the workers' reports on."""
