"""The parts of a worker process: its loop, its connection to the control process, listeners, sockets."""
