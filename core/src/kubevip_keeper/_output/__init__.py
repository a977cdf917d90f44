"""The keeper writes its log, and reports to the service manager."""
