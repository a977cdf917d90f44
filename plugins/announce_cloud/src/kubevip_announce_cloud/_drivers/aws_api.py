"""Requests to the EC2 API: forms with Signature Version 4, whose replies are XML."""

from __future__ import annotations

import logging
from functools import partial
from typing import TYPE_CHECKING, Any
from urllib.parse import urlencode
from xml.etree import ElementTree

from botocore.auth import SigV4Auth
from botocore.awsrequest import AWSRequest

from kubevip import in_background
from kubevip_announce_cloud._driver import CloudError, require_tenure
from kubevip_announce_cloud._drivers.http import MAX_PAGES, ApiError, read_code

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Mapping
    from xml.etree.ElementTree import Element

    from kubevip_announce_cloud._config import AwsConfig
    from kubevip_announce_cloud._drivers.aws_credentials import Credentials, Keys
    from kubevip_announce_cloud._drivers.http import HttpClient

logging.getLogger("botocore").setLevel(logging.WARNING)  # its debug lines have the session token

_VERSION = "2016-11-15"
_CREDENTIAL_ERRORS = ("AuthFailure", "ExpiredToken", "InvalidClientTokenId", "RequestExpired", "SignatureDoesNotMatch")
_REMEDIES = {
    **dict.fromkeys(_CREDENTIAL_ERRORS, "check the credentials, and this machine's clock"),
    "UnauthorizedOperation": "allow this action in the IAM policy",
}


class Ec2Api:
    """Sends signed requests."""

    def __init__(self, http: HttpClient, credentials: Credentials, config: AwsConfig) -> None:
        self._http = http
        self._credentials = credentials
        self._config = config

    async def describe(self, action: str, result: str, name: str = "", values: Iterable[str] = ()) -> list[Element]:
        """Return the items of the list `result` from all pages. The optional filter `name` matches any of `values`."""
        parameters = {"Filter.1.Name": name} if name else {}
        parameters |= {f"Filter.1.Value.{number}": value for number, value in enumerate(values, 1)}
        found: list[Element] = []
        for _ in range(MAX_PAGES):
            reply = await self.call(action, parameters)
            found += items(reply, result)
            parameters["NextToken"] = text(reply, "nextToken")
            if not parameters["NextToken"]:
                return found
        raise CloudError(f"{action} has more than {MAX_PAGES} pages")

    async def call(
        self, action: str, parameters: Mapping[str, str], still_holds: Callable[[], bool] = lambda: True
    ) -> Element:
        """Send one request, and return the root of the reply.

        :raises ApiError: if AWS refuses the request.
        """
        body = urlencode({"Action": action, "Version": _VERSION, **parameters}).encode()
        keys = await self._credentials.current()
        async with self._http.limiter:
            require_tenure(still_holds)
            reply = await self._http.send("POST", self._config.url, self._sign(body, keys), body)
        if reply.status == 200:
            root = await in_background(partial(ElementTree.fromstring, reply.body))
            if not root.tag.endswith(f"{action}Response"):
                raise ValueError("another reply")
            return root
        try:
            code = read_code(ElementTree.fromstring(reply.body).findtext(".//{*}Code"), reply.status)
        except ElementTree.ParseError:  # a proxy's page
            code = read_code(None, reply.status)
        if code in _CREDENTIAL_ERRORS:
            self._credentials.note_refusal()
        table = f" for {parameters['RouteTableId']}" if "RouteTableId" in parameters else ""
        remedy = f"; {_REMEDIES[code]}" if code in _REMEDIES else ""
        raise ApiError(f"AWS refuses {action}{table}: {code}{remedy}", code)

    def _sign(self, body: bytes, keys: Keys) -> dict[str, str]:
        """Return the headers of a request."""
        headers = {"Content-Type": "application/x-www-form-urlencoded; charset=utf-8"}
        request: Any = AWSRequest("POST", self._config.url, headers, body)  # Any: botocore has no types
        signer: Any = SigV4Auth(keys, "ec2", self._config.region)
        signer.add_auth(request)
        return dict(request.headers)


def text(element: Element, name: str) -> str:
    """Return the text of a child element; "" if there is none."""
    return element.findtext(f"{{*}}{name}") or ""


def items(element: Element, name: str) -> list[Element]:
    """Return the items of a child element that is a list."""
    return element.findall(f"{{*}}{name}/{{*}}item")
