"""The drivers reach an API through the proxy that the environment names."""

import os

from tests.plugins.announce_cloud.accounts import project
from tests.plugins.announce_cloud.nodes import find_faults, make_outlook, read_keys
from tests.support.networks.isolated import OWN, TOKEN, isolated, served

from kubevip_announce_cloud._drivers.aws_credentials import Credentials
from kubevip_announce_cloud.plugin import AWS, HETZNER


@isolated
async def test_client_asks_the_proxy_and_hides_its_password(tmp_path):
    from werkzeug import Response

    asked = []

    def refuse(request):
        asked.append((request.method, "Proxy-Authorization" in request.headers, TOKEN in str(request.headers)))
        return Response(status=407)

    with project(tmp_path) as (_, keys), served(refuse) as url:
        keys["endpoint"] = f"https://{OWN}:1/v1"
        proxy = url.replace("//", "//user:s3cret@")
        for variables in ({"HTTPS_PROXY": f"{proxy}x"}, {"HTTPS_PROXY": proxy}, {"NO_PROXY": "10.77.0.0/16"}):
            os.environ.update(variables)
            (fault,) = await find_faults(HETZNER, keys)
            assert ("HTTPS_PROXY" in fault, "s3cret" in fault) == ("HTTPS_PROXY" in variables, False)
    assert asked == [("CONNECT", True, False)]


@isolated
async def test_client_gets_its_answers_through_the_proxy(tmp_path):
    with project(tmp_path) as (_, keys):
        os.environ["HTTP_PROXY"] = keys["endpoint"].removesuffix("/v1")
        findings = await HETZNER.examine(read_keys(HETZNER, keys | {"endpoint": f"http://{OWN}:1/v1"}), make_outlook())
    assert all(finding.is_good for finding in findings)
    assert any("NO_PROXY" in finding.fact for finding in findings)


@isolated
async def test_login_has_no_proxy_for_plain_http():
    """The metadata service speaks plain HTTP, and STS speaks HTTPS."""
    proxies = dict.fromkeys(("http_proxy", "HTTP_PROXY", "HTTPS_PROXY"), "http://127.0.0.1:1")
    os.environ.update(proxies)
    credentials = Credentials(read_keys(AWS, {"region": "us-east-1", "endpoint": "http://127.0.0.1:1"}))
    assert credentials._environment().keys() & proxies == {"HTTPS_PROXY"}
