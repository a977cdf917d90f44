"""The objects that the core and plugins pass to each other through the protocols of `kubevip.abc`.

The parameter lists of the protocols can never change, so a new parameter becomes a field with a default here.
"""
