"""The observer `cluster`, which answers the other members inside the daemon."""
