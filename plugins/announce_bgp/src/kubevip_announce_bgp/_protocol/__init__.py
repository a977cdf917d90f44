"""The decisions of the workers, without input or output: deadlines, BFD, the dialogue with ExaBGP."""
