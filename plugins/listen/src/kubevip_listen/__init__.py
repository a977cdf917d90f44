"""The command `kubevip listen`: shows who claims which address on a segment."""
