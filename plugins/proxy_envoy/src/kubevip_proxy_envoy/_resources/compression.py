"""Builds the Envoy filters that compress responses, for the key `compression`."""

from __future__ import annotations

from kubevip_proxy_envoy._resources.names import Resource, extension

#: The types that are worth compressing. gRPC and server-sent events are left out, and so is all that has its own
#: compression.
_CONTENT_TYPES = (
    *(f"text/{it}" for it in ("css", "csv", "html", "javascript", "markdown", "plain", "xml")),
    *(f"application/{it}" for it in ("javascript", "x-javascript", "wasm")),
    *(f"application/{it}" for it in ("json", "ld+json", "manifest+json")),
    *(f"application/{it}" for it in ("xml", "atom+xml", "rss+xml", "xhtml+xml")),
    "font/otf",
    "font/ttf",
    "image/svg+xml",
)

_MIN_BYTES = 256


def compressors() -> list[Resource]:
    """Return the filters for Brotli and gzip. A client that accepts both equally gets Brotli."""
    brotli = extension("brotli", "compression.brotli.compressor.v3.Brotli")
    gzip = extension("gzip", "compression.gzip.compressor.v3.Gzip", window_bits=15)  # zlib's default; Envoy's is 12
    return [_compressor(brotli, is_preferred=True), _compressor(gzip, is_preferred=False)]


def _compressor(library: Resource, *, is_preferred: bool) -> Resource:
    matchers = [{"exact": it, "ignore_case": True} for it in _CONTENT_TYPES]
    responses = {
        "common_config": {"content_type_matcher": matchers, "min_content_length": _MIN_BYTES},
        "uncompressible_response_codes": [206],  # Content-Range counts the bytes that the backend has sent
        "weaken_etag_on_compress": True,  # else Envoy removes a strong ETag
    }
    return extension(
        library["name"],
        "filters.http.compressor.v3.Compressor",
        compressor_library=library,
        response_direction_config=responses,
        choose_first=is_preferred,
    )
