"""The data that the page shows, derived from the status and the history. This package does no I/O."""
