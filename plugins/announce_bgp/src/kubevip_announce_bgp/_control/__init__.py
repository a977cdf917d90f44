"""The announcers in the control process: they start the workers, and send them the routes and their deadlines."""
