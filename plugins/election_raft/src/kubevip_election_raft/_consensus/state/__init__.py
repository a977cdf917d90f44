"""A member's state, and the rules that each part of it keeps."""
