"""The announcers in the control process: they start the workers, and tell them the routes and their deadlines."""
