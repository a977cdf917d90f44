"""The drivers: for Hetzner Cloud, for AWS, and for the commands of any other hoster."""
