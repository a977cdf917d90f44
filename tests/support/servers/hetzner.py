"""A fake of the part of Hetzner Cloud's API that kubevip uses. `test_hetzner.py` runs Hetzner's own SDK against it."""

import json
import re
import threading  # noqa: TID251 -- an action ends by itself, in real time
from ipaddress import ip_address, ip_network

from tests.support.networks.isolated import TOKEN

NETWORK = 7
TIME = "2026-01-30T23:55:00Z"
LOCATION = {
    "id": 1,
    "name": "fsn1",
    "description": "Falkenstein",
    "country": "DE",
    "city": "Falkenstein",
    "latitude": 50.5,
    "longitude": 12.4,
    "network_zone": "eu-central",
}
SERVER_TYPE = {
    "id": 1,
    "name": "cx23",
    "description": "CX 23",
    "category": "cost_optimized",
    "cores": 2,
    "memory": 4,
    "disk": 40,
    "deprecated": False,
    "prices": [],
    "storage_type": "local",
    "cpu_type": "shared",
    "architecture": "x86",
    "locations": [],
}
DATACENTER = {
    "id": 1,
    "name": "fsn1-dc14",
    "description": "Falkenstein 1",
    "location": LOCATION,
    "server_types": {"supported": [], "available": [], "available_for_migration": []},
}
STATUSES = {
    "unauthorized": 401,
    "token_readonly": 403,
    "not_found": 404,
    "conflict": 409,
    "floating_ip_assigned": 422,
    "invalid_input": 422,
    "ip_not_available": 422,
    "no_subnet_available": 422,
    "resource_limit_exceeded": 403,
    "locked": 423,
    "rate_limit_exceeded": 429,
    "maintenance": 503,
}


class Refusal(Exception):
    """Answers with an error code."""


class FakeHetzner:
    """One project with one private network. `on_move(address, server)` is called when an action takes effect."""

    def __init__(self, action_seconds=0.05, on_move=lambda address, server: None):
        self.servers = {}
        self.floating_ips = {}
        self.actions = {}
        self.exchanges = []  # (method, path, body, status, reply)
        self.tokens = {TOKEN: "write"}
        self.refusal = ""  # the code with which every request is refused
        self.next_faults = []  # of the next actions: "error", "endless", "lost reply", or the code of a refusal
        self.needs_unassign = False
        self.refused = {}  # the code with which each of these addresses is refused to any server
        self.action_seconds = action_seconds
        self.on_move = on_move
        self._lock = threading.RLock()
        self._locked = set()

    @property
    def writes(self):
        return [(path, body) for method, path, body, _, _ in self.exchanges if method == "POST"]

    def add_server(self, number, *, public=None, mac=None, aliases=(), network=NETWORK):
        attachment = {
            "network": network,
            "ip": str(ip_address("10.0.0.1") + number),
            "alias_ips": list(aliases),
            "mac_address": mac or f"86:00:00:00:{number >> 8:02x}:{number & 255:02x}",
        }
        ipv4 = public and {"id": number, "ip": public, "blocked": False, "dns_ptr": "server.example"}
        self.servers[number] = {
            "id": number,
            "name": f"server{number}",
            "status": "running",
            "created": TIME,
            "public_net": {"ipv4": ipv4, "ipv6": None, "floating_ips": [], "firewalls": []},
            "private_net": [attachment],
            "server_type": SERVER_TYPE,
            "datacenter": DATACENTER,
            "location": LOCATION,
            "primary_disk_size": 40,
            "protection": {"delete": False, "rebuild": False},
            "labels": {},
            **dict.fromkeys(("image", "iso", "backup_window")),
            **dict.fromkeys(("included_traffic", "ingoing_traffic", "outgoing_traffic"), 0),
            **dict.fromkeys(("locked", "rescue_enabled"), False),
        }

    def add_floating_ip(self, ip, server=None):
        number = max(self.floating_ips, default=100) + 1
        self.floating_ips[number] = {
            "id": number,
            "name": f"ip{number}",
            "description": None,
            "ip": ip,
            "type": f"ipv{ip_network(ip).version}",
            "server": server,
            "blocked": False,
            "dns_ptr": [],
            "home_location": LOCATION,
            "protection": {"delete": False},
            "labels": {},
            "created": TIME,
        }
        return self.floating_ips[number]

    def aliases(self, server):
        return self.servers[server]["private_net"][0]["alias_ips"]

    def answer(self, request):
        from werkzeug import Response

        body = json.loads(request.data) if request.data else None
        path = request.path.removeprefix("/v1")
        with self._lock:
            loses_reply = request.method == "POST" and self.next_faults[:1] == ["lost reply"]
            try:
                self._authorize(request)
                reply = self._route(request.method, path, request.args, body)
                status = 201 if request.method == "POST" else 200
            except Refusal as refusal:
                # A real server would not repeat the header. This one does, so that a leak would show.
                message = f"refused: {request.headers.get('Authorization')}"
                reply = {"error": {"code": str(refusal), "message": message, "details": None}}
                status = STATUSES[str(refusal)]
            text = json.dumps(reply)
            self.exchanges.append((request.method, path, body, status, json.loads(text)))
        if loses_reply:
            return Response("<html>Gateway Timeout</html>", 504)
        return Response(text, status, content_type="application/json")

    def _authorize(self, request):
        permission = self.tokens.get(request.headers.get("Authorization", "").removeprefix("Bearer "))
        if self.refusal or permission is None:
            raise Refusal(self.refusal or "unauthorized")
        if request.method != "GET" and permission != "write":
            raise Refusal("token_readonly")

    def _route(self, method, path, query, body):
        kind, number, action = re.fullmatch(r"/(\w+)(?:/(\d+)(?:/actions/(\w+))?)?", path).groups()
        objects = {NETWORK: self._network()} if kind == "networks" else getattr(self, kind)
        if number is None:
            return self._page(kind, list(objects.values()), query)
        if int(number) not in objects:
            raise Refusal("not_found")
        found = objects[int(number)]
        if method != "POST":
            return {kind.removesuffix("s"): found}
        if (kind, found["id"]) in self._locked:
            raise Refusal("locked")
        return {"action": self._start(action, kind, found["id"], getattr(self, f"_{action}")(found, body))}

    def _page(self, kind, objects, query):
        page = int(query.get("page", 1))
        size = min(int(query.get("per_page", 25)), 50)
        last = max(-(-len(objects) // size), 1)
        pagination = {
            "page": page,
            "per_page": size,
            "previous_page": page - 1 or None,
            "next_page": page + 1 if page < last else None,
            "last_page": last,
            "total_entries": len(objects),
        }
        return {kind: objects[(page - 1) * size : page * size], "meta": {"pagination": pagination}}

    def _network(self):
        return {
            "id": NETWORK,
            "name": "private",
            "ip_range": "10.0.0.0/16",
            "subnets": [],
            "routes": [],
            "servers": list(self.servers),
            "protection": {"delete": False},
            "labels": {},
            "created": TIME,
            "expose_routes_to_vswitch": False,
        }

    def _assign(self, floating, body):
        if floating["ip"] in self.refused:
            raise Refusal(self.refused[floating["ip"]])
        if floating["server"] == body["server"] or (self.needs_unassign and floating["server"]):
            raise Refusal("floating_ip_assigned")
        return lambda: self.point(floating, body["server"])

    def _unassign(self, floating, body):
        return lambda: self.point(floating, None)

    def point(self, floating, server):
        floating["server"] = server
        self.on_move(floating["ip"], server)

    def _change_alias_ips(self, server, body):
        others = [other["private_net"][0] for other in self.servers.values() if other is not server]
        taken = {alias for other in others if other["network"] == NETWORK for alias in other["alias_ips"]}
        if body["network"] != NETWORK or taken & {*body["alias_ips"]} or len(body["alias_ips"]) > 5:
            raise Refusal("invalid_input")
        for alias in self.refused.keys() & body["alias_ips"]:
            raise Refusal(self.refused[alias])

        def replace():
            before = self.aliases(server["id"])
            server["private_net"][0]["alias_ips"] = body["alias_ips"]
            for alias in {*before} ^ {*body["alias_ips"]}:
                self.on_move(alias, None if alias in before else server["id"])

        return replace

    def _start(self, command, kind, number, effect):
        fault = self.next_faults.pop(0) if self.next_faults else ""
        if fault in STATUSES:
            raise Refusal(fault)
        action = {
            "id": len(self.actions) + 1,
            "command": command,
            "status": "running",
            "progress": 0,
            "started": TIME,
            "finished": None,
            "resources": [{"id": number, "type": kind.removesuffix("s")}],
            "error": None,
        }
        self.actions[action["id"]] = action

        def finish():
            with self._lock:
                self._locked.discard((kind, number))
                if fault == "error":
                    action.update(status="error", error={"code": "action_failed", "message": "Action failed"})
                else:
                    effect()
                    action.update(status="success", progress=100)
                action["finished"] = TIME

        if fault != "endless":
            self._locked.add((kind, number))
            timer = threading.Timer(self.action_seconds, finish)
            timer.daemon = True
            timer.start()
        return action
