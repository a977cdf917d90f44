"""The version of this distribution; every distribution of the repository has the same one."""

__version__ = "0.1.0"  #: The version of all of kubevip's distributions.
