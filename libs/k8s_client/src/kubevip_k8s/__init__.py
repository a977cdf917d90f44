"""The Kubernetes client of kubevip's plugins: requests to the API server, and caches of its objects, as plain JSON.

Each name is imported when it is first used, so that `kubevip check` can load `kubevip_k8s.options` without the rest.
"""

from importlib import import_module
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from kubevip_k8s._access import Access, Credentials, SupportsCredentials
    from kubevip_k8s._api import (
        JSON,
        JSON_PATCH,
        MERGE_PATCH,
        STRATEGIC_MERGE_PATCH,
        Api,
        CountsAnswers,
        JsonObject,
        SupportsRecovery,
    )
    from kubevip_k8s._cache.pool_maps import PoolMaps
    from kubevip_k8s._cache.reflection import Change, ChangeKind
    from kubevip_k8s._cache.reflector import Reflector
    from kubevip_k8s._control_plane import open_control_plane_api, own_server
    from kubevip_k8s._errors import (
        AlreadyExists,
        ApiError,
        BadAnswer,
        Conflict,
        Forbidden,
        Gone,
        Invalid,
        NoAccess,
        NotFound,
        Refused,
        ServerError,
        TimedOut,
        TooManyRequests,
        Unauthorized,
        Unreachable,
        error_of_event,
        error_of_status,
    )
    from kubevip_k8s._events import EVENT_BURST, EventWriter, Notice
    from kubevip_k8s._http.client import HttpApi, open_api
    from kubevip_k8s._resources import (
        CONFIG_MAPS,
        ENDPOINT_SLICES,
        ENDPOINTS,
        EVENTS,
        LEASES,
        NAMESPACES,
        NODES,
        PODS,
        SECRETS,
        SERVICES,
        Resource,
    )
    from kubevip_k8s._retries import Retries, may_concern_one_object
    from kubevip_k8s._stand_in import StandIn
    from kubevip_k8s.fields import Key, as_mapping, as_sequence, as_text

__all__ = [
    "CONFIG_MAPS",
    "ENDPOINTS",
    "ENDPOINT_SLICES",
    "EVENTS",
    "EVENT_BURST",
    "JSON",
    "JSON_PATCH",
    "LEASES",
    "MERGE_PATCH",
    "NAMESPACES",
    "NODES",
    "PODS",
    "SECRETS",
    "SERVICES",
    "STRATEGIC_MERGE_PATCH",
    "Access",
    "AlreadyExists",
    "Api",
    "ApiError",
    "BadAnswer",
    "Change",
    "ChangeKind",
    "Conflict",
    "CountsAnswers",
    "Credentials",
    "EventWriter",
    "Forbidden",
    "Gone",
    "HttpApi",
    "Invalid",
    "JsonObject",
    "Key",
    "NoAccess",
    "NotFound",
    "Notice",
    "PoolMaps",
    "Reflector",
    "Refused",
    "Resource",
    "Retries",
    "ServerError",
    "StandIn",
    "SupportsCredentials",
    "SupportsRecovery",
    "TimedOut",
    "TooManyRequests",
    "Unauthorized",
    "Unreachable",
    "as_mapping",
    "as_sequence",
    "as_text",
    "error_of_event",
    "error_of_status",
    "may_concern_one_object",
    "open_api",
    "open_control_plane_api",
    "own_server",
]

#: The modules that define these names. The modules that are quickest to import come first.
_MODULES = (
    *("fields", "_resources", "_errors", "_api", "_access", "_events", "_retries"),
    *("_cache.reflection", "_cache.reflector", "_cache.pool_maps", "_stand_in", "_http.client", "_control_plane"),
)


def __getattr__(name: str) -> object:
    if name in __all__:
        for module in _MODULES:
            found = vars(import_module(f"{__name__}.{module}"))
            if name in found:
                globals()[name] = found[name]
                return found[name]
    raise AttributeError(f"module {__name__!r} has no attribute {name!r}")


def __dir__() -> list[str]:
    return sorted({*globals(), *__all__})
