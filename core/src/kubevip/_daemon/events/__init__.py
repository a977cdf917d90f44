"""Makes the events for the history that no item of the runtime reports: members, commands and pauses."""
