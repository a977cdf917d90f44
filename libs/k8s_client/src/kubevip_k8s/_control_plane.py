"""Reaches the API server from a control-plane node: connects to the local server, with the first login that works.

A login is an `Access`: the Pod's service account, or the kubeconfig of one Kubernetes distribution. The Lease election
of the control plane's virtual IP uses this module, also while the cluster is being created.

The address in a kubeconfig is never used, because it is the virtual IP, which this node may still have to assign. The
cluster IP is never used either, because kube-proxy provides it, and kube-proxy waits for the virtual IP.
"""

from __future__ import annotations

import os
from collections import Counter
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, AsyncExitStack, asynccontextmanager
from pathlib import Path

from anyio import current_time, sleep_forever

from kubevip_k8s._access import KUBECONFIG, Access, Credentials, SupportsCredentials
from kubevip_k8s._api import JSON, NO_QUERY, Api, CountsAnswers, JsonObject, SupportsRecovery
from kubevip_k8s._errors import ApiError, Forbidden, NoAccess
from kubevip_k8s._http.client import open_api

SERVER = "https://127.0.0.1:6443"
SERVER_NAME = "kubernetes"

#: The kubeconfigs of kubeadm, k3s, rke2 and k0s, in the order in which they are tried after the service account.
KUBECONFIGS = (
    Path("/etc/kubernetes/admin.conf"),
    Path("/etc/kubernetes/super-admin.conf"),
    Path("/etc/rancher/k3s/k3s.yaml"),
    Path("/etc/rancher/rke2/rke2.yaml"),
    Path("/var/lib/k0s/pki/admin.conf"),
)

#: A refused login is not tried again for this long, while there is another one.
REFUSED_SECONDS = 10.0

OpenApi = Callable[[Access], AbstractAsyncContextManager[Api]]


def own_server(
    kubeconfig: Path | None = None,
    *,
    context: str | None = None,
    server: str | None = None,
    tls_server_name: str | None = None,
) -> tuple[Access, ...]:
    """Return the logins that this node may use at its own API server, best first.

    If the user names a kubeconfig, that is the only login. From 1.29 on, kubeadm gives `admin.conf` its permissions
    only at the end of its first run; until then the first node has to use `super-admin.conf`. `server` and
    `tls_server_name` override `SERVER` and `SERVER_NAME`.
    """
    is_named = kubeconfig is not None or bool(os.environ.get(KUBECONFIG))
    files = (kubeconfig,) if is_named else (None, *KUBECONFIGS)
    return tuple(
        Access(
            kubeconfig=file,
            context=context,
            server=server or SERVER,
            tls_server_name=tls_server_name or SERVER_NAME,
            is_optional=len(files) > 1,
        )
        for file in files
    )


@asynccontextmanager
async def open_control_plane_api(candidates: Sequence[Access], open_one: OpenApi = open_api) -> AsyncGenerator[Api]:
    """Open the API with the first of `candidates` that exists and is not refused; each request chooses again.

    Until one of the kubeconfigs exists, requests fail with `NoAccess`. A login that is refused (403) is passed over for
    10 s while there is another one. Opening sends no request. Needs what `open_one` needs.
    """
    async with AsyncExitStack() as stack:  # filled here and emptied here, in order
        apis = [await stack.enter_async_context(open_one(access)) for access in candidates]
        yield _ControlPlaneApi(apis)


class _ControlPlaneApi:
    """Tries one login after the other. A request that is refused with 403 had no effect, so it may be sent again."""

    def __init__(self, apis: Sequence[Api]) -> None:
        self._apis = tuple(apis)
        self._refused_at: dict[int, float] = {}  # when each login was last refused, by its index in `_apis`

    async def request(
        self,
        method: str,
        path: str,
        *,
        query: Mapping[str, str] = NO_QUERY,
        body: object = None,
        content_type: str = JSON,
        timeout_seconds: float,
        each: Callable[[object], None] | None = None,
    ) -> JsonObject:
        """Send one request; see `Api`."""
        end = current_time() + timeout_seconds
        failures: list[ApiError] = []
        for position in self._order():
            try:
                answer = await self._apis[position].request(
                    method,
                    path,
                    query=query,
                    body=body,
                    content_type=content_type,
                    timeout_seconds=max(0.0, end - current_time()),
                    each=each,
                )
            except (Forbidden, NoAccess) as error:
                self._record_refusal(position, error)
                failures.append(error)
            else:
                self._refused_at.pop(position, None)
                return answer
        raise _chosen_error(failures)

    @asynccontextmanager
    async def watch(
        self, path: str, *, query: Mapping[str, str], idle_seconds: float
    ) -> AsyncGenerator[AsyncIterator[JsonObject]]:
        """Open a watch; see `Api`."""
        failures: list[ApiError] = []
        for position in self._order():
            async with AsyncExitStack() as stack:
                try:
                    opening = self._apis[position].watch(path, query=query, idle_seconds=idle_seconds)
                    events = await stack.enter_async_context(opening)
                except (Forbidden, NoAccess) as error:
                    self._record_refusal(position, error)
                    failures.append(error)
                    continue
                yield events
                return
        raise _chosen_error(failures)

    async def recovered(self) -> None:
        """Return when the server answers again; see `SupportsRecovery`. All logins share that server."""
        for api in self._apis:
            if isinstance(api, SupportsCredentials) and isinstance(api, SupportsRecovery) and api.credentials:
                await api.recovered()
                return
        await sleep_forever()

    @property
    def answers(self) -> Counter[str]:
        """Return how many requests of all logins got each HTTP status; see `CountsAnswers`."""
        return sum((api.answers for api in self._apis if isinstance(api, CountsAnswers)), Counter[str]())

    @property
    def credentials(self) -> Credentials | None:
        """Return the credentials of the best login that has some."""
        known = (self._apis[position] for position in self._order())
        found = (api.credentials for api in known if isinstance(api, SupportsCredentials))
        return next((credentials for credentials in found if credentials is not None), None)

    def _order(self) -> list[int]:
        """Return the positions of the logins, best first; recently refused logins come last."""
        now = current_time()
        lately = {at for at, when in self._refused_at.items() if now - when < REFUSED_SECONDS}
        return sorted(range(len(self._apis)), key=lambda position: position in lately)

    def _record_refusal(self, position: int, error: ApiError) -> None:
        if isinstance(error, Forbidden):
            self._refused_at[position] = current_time()


def _chosen_error(failures: Sequence[ApiError]) -> ApiError:
    """Return the error to raise: a refusal says more than a missing file."""
    refusal = next((error for error in failures if isinstance(error, Forbidden)), None)
    if refusal is not None:
        return refusal
    remedy = "; kubevip waits for one of them. Or name another with `kubeconfig`" if len(failures) > 1 else ""
    return NoAccess("; ".join(map(str, failures)) + remedy)
