"""EC2 as moto plays it, behind a front that checks signatures and injects faults."""

import os
import threading  # noqa: TID251 -- the server has threads
from ipaddress import ip_address
from urllib.parse import parse_qsl

from tests.support.networks.isolated import AWS_SECRET

REGION = "us-east-1"
WRITES = ("ReplaceRoute", "AssociateAddress")
#: In a large account, DescribeNetworkInterfaces needs `MaxResults` or one of these filters (EC2 API Reference).
INDEXED_FILTERS = {
    *("attachment.instance-id", "group-id", "mac-address", "private-dns-name", "private-ip-address", "subnet-id"),
    "vpc-id",
}


class Moto:
    """One VPC. `on_move(address, interface, anchor)` is called after each move. Call `connect` first."""

    def __init__(self, on_move=lambda address, interface, anchor: None):
        from moto.core import DEFAULT_ACCOUNT_ID
        from moto.ec2.models import ec2_backends
        from moto.ec2.models.elastic_ip_addresses import ElasticAddress
        from moto.ec2.models.elastic_network_interfaces import NetworkInterface

        assert os.environ["AWS_EC2_METADATA_DISABLED"] == "true"
        # moto ignores PrivateIpAddress, and always reports the primary address. AWS reports the one that was given.
        ElasticAddress.private_ip_address = property(lambda it: getattr(it, "anchor", None))
        NetworkInterface.get_filter_value = lambda it, name: {  # moto lacks the filter mac-address
            "mac-address": it.mac_address,
            "network-interface-id": it.id,
            "addresses.private-ip-address": it.private_ip_address,
        }[name]
        self.backend = ec2_backends[DEFAULT_ACCOUNT_ID][REGION]
        self.requests = []
        self.refuse = lambda form: ""  # returns the code with which to refuse a request
        self.secret = AWS_SECRET
        self.on_move = on_move
        self._lock = threading.Lock()

    @property
    def writes(self):
        return [form for form in self.requests if form["Action"] in WRITES and "DryRun" not in form]

    def connect(self, url):
        import botocore.session

        self.ec2 = botocore.session.get_session().create_client("ec2", REGION, endpoint_url=url)
        self.vpc, self.subnet = self.add_vpc()

    def add_vpc(self):
        vpc = self.ec2.create_vpc(CidrBlock="10.77.0.0/16")["Vpc"]["VpcId"]
        return vpc, self.ec2.create_subnet(VpcId=vpc, CidrBlock="10.77.0.0/17")["Subnet"]["SubnetId"]

    def add_interface(self, address, mac, *secondary, subnet=None):
        own = [{"PrivateIpAddress": each, "Primary": each == address} for each in (address, *secondary)]
        made = self.ec2.create_network_interface(SubnetId=subnet or self.subnet, PrivateIpAddresses=own)
        interface = self.backend.get_network_interface(made["NetworkInterface"]["NetworkInterfaceId"])
        interface.mac_address = mac
        interface.source_dest_check = False
        return interface.id

    def add_table(self, interface, *addresses):
        table = self.ec2.create_route_table(VpcId=self.vpc)["RouteTable"]["RouteTableId"]
        for address in map(ip_address, addresses):
            key = "DestinationCidrBlock" if address.version == 4 else "DestinationIpv6CidrBlock"
            destination = {key: f"{address}/{address.max_prefixlen}"}
            self.ec2.create_route(RouteTableId=table, NetworkInterfaceId=interface, **destination)
        return table

    def targets(self, table):
        (described,) = self.ec2.describe_route_tables(RouteTableIds=[table])["RouteTables"]
        return [route["NetworkInterfaceId"] for route in described["Routes"] if "NetworkInterfaceId" in route]

    def add_elastic_ip(self, address):
        return self.ec2.allocate_address(Domain="vpc", Address=address)["AllocationId"]

    def answer(self, request):
        from moto.core.request import Request
        from moto.ec2.responses import EC2Response
        from werkzeug import Response

        body = request.get_data()
        form = dict(parse_qsl(body.decode()))
        is_kubevip = request.headers["User-Agent"].startswith("kubevip")
        with self._lock:
            if is_kubevip:
                self.requests.append(form)
            code = is_kubevip and (self.refuse(form) if self._is_signed(request, body) else "AuthFailure")
            if not code and "DryRun" in form:  # moto would carry ReplaceRoute out
                code = "DryRunOperation"
            if code:
                error = f"<Code>{code}</Code><Message>{request.headers.get('X-Amz-Security-Token')}</Message>"
                return Response(f"<Response><Errors><Error>{error}</Error></Errors></Response>", 403)
            status, _, reply = EC2Response.dispatch(Request.from_primitives("POST", request.url, request.headers, body))
            if status == 200 and form["Action"] in WRITES:
                self._note_move(form)
        return Response(reply, status, content_type="text/xml")

    def _note_move(self, form):
        if form["Action"] == "ReplaceRoute":
            destination = form.get("DestinationCidrBlock") or form["DestinationIpv6CidrBlock"]
            self.on_move(destination.partition("/")[0], form["NetworkInterfaceId"], None)
        else:
            (elastic,) = self.backend.address_by_allocation([form["AllocationId"]])
            elastic.anchor = form["PrivateIpAddress"]
            self.on_move(elastic.public_ip, form["NetworkInterfaceId"], elastic.anchor)

    def _is_signed(self, request, body):
        """Compute the signature again from what has arrived."""
        from botocore.auth import SigV4Auth
        from botocore.awsrequest import AWSRequest
        from botocore.credentials import Credentials

        given = dict(part.split("=") for part in request.headers["Authorization"].replace(",", "").split()[1:])
        headers = {name: request.headers[name] for name in given["SignedHeaders"].split(";")}
        arrived = AWSRequest("POST", request.url, headers, body)
        arrived.context["timestamp"] = request.headers["X-Amz-Date"]
        signer = SigV4Auth(Credentials("dummy", self.secret), "ec2", REGION)
        text = signer.string_to_sign(arrived, signer.canonical_request(arrived))
        return signer.signature(text, arrived) == given["Signature"]
