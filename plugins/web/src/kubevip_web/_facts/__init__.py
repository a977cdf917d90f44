"""The page's facts, derived from the status and the history; nothing here reads a clock or a socket."""
