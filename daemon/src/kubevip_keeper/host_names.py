"""The one spelling of a host name. Certificates and all routes use it, so that they agree on a client's site."""


def normalize_host_name(name: str) -> str:
    """Return a host name in lower case, and without its final dot."""
    return name.lower().removesuffix(".")
