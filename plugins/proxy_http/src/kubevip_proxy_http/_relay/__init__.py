"""The data path, in worker processes: relays requests to backends, and their responses back to clients.

Each of these modules imports only the modules after it:

* `listener` makes a `Client` for each accepted connection.
* `client` reads the requests of one client, and finds a backend for each.
* `states` has the states of a client's connection, and the table of their transitions.
* `tunnel` takes over both sockets after a switch to another protocol, such as WebSocket.
* `frontend` has what the clients of one listener share: certificates, the access log, counters and the pool.
* `pool` opens connections to backends, and keeps the idle connections for reuse.
* `server` is one connection to a backend.
* `wire` reads and writes one socket, and relays bodies. It is the base of `Client` and `Server`.
"""
