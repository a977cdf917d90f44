"""The steps before a client is relayed: accepting it, reading its PROXY header, `sourceRanges`, and the queue."""
