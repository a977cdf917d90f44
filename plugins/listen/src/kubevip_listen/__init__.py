"""The command `kubevip listen`: shows which machines claim which addresses on a segment."""
