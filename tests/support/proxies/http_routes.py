"""Serves a load balancer with routes, and asks it."""

from contextlib import asynccontextmanager
from http.client import HTTPConnection, HTTPSConnection

from anyio import to_thread
from attrs import evolve

from kubevip import Section, structure
from kubevip_proxy_http._config import HttpOptions


def read(**keys):
    return structure(Section(provider="http", data=keys), HttpOptions)


@asynccontextmanager
async def serving(rig, *backends, check=None, **keys):
    listener = evolve(rig.listener(*backends, check=check), options=read(**keys))
    async with rig.proxy.serve(listener, rig.reports.append) as served:
        yield served


async def get(rig, path="/shop", method="GET", body=None, context=None, **fields):
    """Return the status, the body and the fields of an answer."""

    def ask():
        place = ("127.0.0.1", rig.port)
        connection = (
            HTTPSConnection(*place, timeout=20, context=context) if context else HTTPConnection(*place, timeout=20)
        )
        try:
            connection.request(method, path, body, {"Host": "shop.test", **fields})
            response = connection.getresponse()
            return response.status, response.read().decode(), response.headers
        finally:
            connection.close()

    return await to_thread.run_sync(ask)
