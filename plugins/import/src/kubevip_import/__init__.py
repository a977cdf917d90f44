"""The command `kubevip import`: converts the files of other products into a native configuration."""
