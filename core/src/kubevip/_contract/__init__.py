"""The values that the core and plugins pass to each other. The package `kubevip` exports them."""
