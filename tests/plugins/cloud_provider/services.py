"""A cluster without an API server, for the allocator: Services, pools, and the decisions on them."""

from ipaddress import ip_address
from itertools import count

from kubevip_cloud_provider._allocation.allocator import Allocator
from kubevip_cloud_provider._allocation.claim import Rules, read_claim
from kubevip_k8s.pools import ALLOCATED, read_pools


def service(name, *, ports=("TCP:80",), families=("IPv4",), created="", **more):
    """Return a Service of the API: `name` is "namespace/name"; `more` are fields of its specification."""
    namespace, name = name.split("/")
    annotations = more.pop("annotations", {})
    wanted = [{"port": int(port.split(":")[1]), "protocol": port.split(":")[0]} for port in ports]
    spec = {"type": "LoadBalancer", "ipFamilies": list(families), "ports": wanted, **more}
    metadata = {"namespace": namespace, "name": name, "creationTimestamp": created, "annotations": annotations}
    return {"metadata": metadata, "spec": spec, "status": {}}


def pools(**keys):
    return read_pools({"data": {key.replace("_", "-"): value for key, value in keys.items()}})


class Cluster:
    """Services as the API server has them. `step` decides, and writes the decisions."""

    def __init__(self, **keys):
        self.services = {}
        self._uids, self._versions = count(1), count(1)
        self.problems = {}
        self.restart(**keys)

    def restart(self, **keys):
        """Begin with a new allocator, which gets the cluster's objects."""
        self.allocator = Allocator()
        self.pools = pools(**keys) if keys else self.pools
        self.allocator.set_pools(self.pools)
        for name in self.services:
            self.tell(name)

    def tell(self, name):
        key = tuple(name.split("/"))
        found = self.services.get(name)
        self.allocator.set_claim(key, None if found is None else read_claim(found, Rules()))

    def put(self, name, **more):
        """Create a Service, or change the specification of one."""
        before = self.services.get(name)
        found = service(name, **more)
        if before is None:
            found["metadata"]["uid"] = f"uid-{next(self._uids)}"
            found["metadata"]["creationTimestamp"] = more.get("created") or f"{next(self._versions):06}"
        else:
            found["metadata"] = {**before["metadata"], "annotations": found["metadata"]["annotations"]}
            found["status"] = before["status"]
        self._save(name, found)

    def delete(self, name):
        del self.services[name]
        self.tell(name)

    def _save(self, name, found):
        found["metadata"]["resourceVersion"] = str(next(self._versions))
        self.services[name] = found
        self.tell(name)

    def write(self, outcome):
        """Write a decision into the status of its Service."""
        name = outcome.claim.name
        self.problems[name] = outcome.problem
        if outcome.addresses != outcome.claim.given:
            text = ",".join(map(str, outcome.addresses))
            condition = {"type": ALLOCATED, "status": "True" if text else "False", "message": text}
            self._save(name, {**self.services[name], "status": {"conditions": [condition]}})

    def step(self):
        """Decide and write until nothing is left to decide."""
        while outcomes := self.allocator.settle(10):
            for outcome in outcomes:
                self.write(outcome)

    def addresses(self, *names):
        """Return the addresses in each Service's status."""
        self.step()
        found = {"/".join(key): ",".join(map(str, claim.given)) for key, claim in self.allocator.claims.items()}
        return [found[name] for name in names] if len(names) != 1 else found[names[0]]


def address(text):
    return ip_address(text)
