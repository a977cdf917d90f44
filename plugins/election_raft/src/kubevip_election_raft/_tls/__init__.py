"""TLS between members: channels and certificates. Nothing here opens a socket."""
