"""The one spelling of a host name. Certificates and all routes use it, so that they agree on a client's site."""

from functools import lru_cache


def normalize_host_name(name: str) -> str:
    """Return a host name in lower case, and without its final dot."""
    return name.lower().removesuffix(".")


@lru_cache(maxsize=20_000)  # called again and again for each of thousands of backends
def is_ip_address(host: str) -> bool:
    """Return whether `host` is an IP address, which needs no lookup, and which TLS does not send as a server name."""
    from ipaddress import ip_address  # late, to save the memory of the keeper and of workers

    try:
        ip_address(host)
    except ValueError:
        return False
    return True
