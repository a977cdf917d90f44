"""The protocol without input or output: it takes messages and the time, and returns the data to save and to send."""
