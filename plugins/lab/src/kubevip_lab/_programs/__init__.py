"""Small programs that run on the lab's hosts: servers, probers and load generators. Standard library only."""
