"""The numbered versions of the configuration that `kubevip apply` distributes."""
