"""The query of a DNS health check and the verdict on its response, for checks that run outside a worker. No I/O."""

from kubevip_dataplane._worker.dns import encode_query, find_error, is_response_to

__all__ = ["encode_query", "find_error", "is_response_to"]
