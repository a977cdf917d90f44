"""Makes the Helm chart from the code of `kubevip manifest`.

That code runs once for each combination of the chart's switches, with markers in the place of values. The markers
become expressions, and the results are merged into templates. The other files of the chart stand beside this one.
"""

from __future__ import annotations

import argparse
import json
import re
from itertools import product
from pathlib import Path
from typing import TYPE_CHECKING, Any

from project import URL, VERSION

from helm.templating import Overridable, Templating, Variants, Verbatim, join_branches
from kubevip_control_plane._manifest import command, objects
from kubevip_control_plane._manifest.cloud import CREDENTIALS_DIRECTORY
from kubevip_control_plane._manifest.configuration import configuration
from kubevip_control_plane._manifest.pod import DIGEST
from kubevip_control_plane._manifest.pools import CONFIG_MAP as POOLS
from kubevip_control_plane._manifest.routing import PASSWORD_FILE
from kubevip_control_plane._manifest.text import render
from kubevip_control_plane._manifest.wanted import DEFAULT_IMAGE, ManifestOptions

if TYPE_CHECKING:
    from collections.abc import Iterator

HERE = Path(__file__).parent
STATIC_FILES = ("values.yaml", "values.schema.json", "templates/_helpers.tpl", "templates/NOTES.txt")

#: The options of each switch of _helpers.tpl.
OPTIONS = {
    "vip": "--vip 192.0.2.75",
    "otherInstaller": "--installer k3s",
    "pools": "--pool global=198.51.100.0/29",
    "existingPools": "--existing-pools",
    "metallb": "--metallb marked-metallb",
    "bgp": "--bgp-as 64512 --bgp-peer 192.0.2.1=64513",
    "bgpSecret": "--bgp-secret marked-secret",
    "cloud": "--cloud probe",
    "cloudSecret": "--cloud hetzner --cloud-secret marked-credentials",
    "metrics": "--metrics",
    "interface": "--interface marked-device",
    "lastResort": "--last-resort",
    "allPorts": "--no-only-service-ports",
    "kubeSystem": "--namespace kube-system",
}
#: The switches that are on together; a variant takes one choice of each row.
CHOICES = (
    ("", "vip", "vip otherInstaller"),
    ("", "pools", "existingPools"),
    ("", "bgp", "bgp bgpSecret", "cloud", "cloud cloudSecret"),
    *(("", it) for it in ("metallb", "metrics", "interface", "lastResort", "allPorts", "kubeSystem")),
)
#: The expression for each marker.
MARKERS = {
    "marked-namespace": ".Release.Namespace",
    "kube-system": ".Release.Namespace",
    "marked/image": '(include "kubevip.image" .)',
    "192.0.2.75": ".Values.vip",
    "marked-metallb": '(include "kubevip.metallb" .)',
    "marked-secret": ".Values.bgp.secret",
    "marked-credentials": ".Values.cloud.secret",
    "marked-device": ".Values.interface",
}
#: For each option that the command may refuse, the refusal in the chart's words.
REFUSALS = {
    "--last-resort": "lastResort: use it without vip and bgp",
    "--metallb": "metallb: use it without bgp; MetalLB's BGPPeers name the routers",
}
#: `spread` and `cloud` are no rows of `CHOICES`, because each row doubles the time that the chart takes to make.
OTHER_REFUSALS = (
    "{{- if and $on.spread (or $on.vip $on.bgp) }}",
    '{{- fail "spread: use it without vip and bgp" }}',
    "{{- end }}",
    "{{- if and $on.cloud $on.bgp }}",
    '{{- fail "cloud: use it without bgp" }}',
    "{{- end }}",
)

_MARKER = re.compile("|".join(map(re.escape, MARKERS)))
_HEAD = ("{{- /* Made from the code of `kubevip manifest`; do not edit. */}}",)
_SWITCHES = '{{- $on := include "kubevip.switches" . | fromYaml }}'


def chart_files() -> dict[str, str]:
    """Return the text of each file of the chart, by its path."""
    facts = {
        "@REPOSITORY@": DEFAULT_IMAGE.rpartition(":")[0],
        "@PASSWORD_FILE@": PASSWORD_FILE,
        "@CREDENTIALS_DIRECTORY@": CREDENTIALS_DIRECTORY,
    }
    files = {name: re.sub("|".join(facts), lambda it: facts[it[0]], (HERE / name).read_text()) for name in STATIC_FILES}
    about = {
        "apiVersion": "v2",
        "name": "kubevip",
        "description": "Addresses for Services of type LoadBalancer and for the API servers, by ARP or BGP",
        "type": "application",
        "version": VERSION,
        "appVersion": VERSION,
        **({"home": URL} if URL else {}),
    }
    return {"Chart.yaml": render(about), **files, **_templates()}


def _templates() -> dict[str, str]:
    parser = argparse.ArgumentParser()
    command.configure(parser)
    switches = [frozenset(" ".join(it).split()) for it in product(*CHOICES)]
    by_name: dict[str, dict[int, ManifestOptions]] = {"services": {}, "control-plane": {}}
    refused: dict[str, Variants] = {}
    for number, on in enumerate(switches):
        try:
            wanted = command.read_options(parser.parse_args(_arguments(on)))
        except ValueError as error:
            refused.setdefault(REFUSALS[str(error).partition(":")[0]], {})[number] = None
        else:
            by_name["control-plane" if wanted.vips else "services"][number] = wanted
    templating = Templating(switches)
    valid = {**by_name["services"], **by_name["control-plane"]}
    files = {"refusals": [*_HEAD, _SWITCHES]}
    for why, some in refused.items():
        files["refusals"] += templating.only_in(some, some | valid, [f'{{{{- fail "{why}" }}}}'])
    files["refusals"] += OTHER_REFUSALS
    files |= {name: list(_template(name, some, valid, templating)) for name, some in by_name.items()}
    return {f"templates/{name}.yaml": join_branches(lines) for name, lines in files.items()}


def _arguments(on: frozenset[str]) -> list[str]:
    """Return the arguments of `kubevip manifest` for some switches."""
    words = ["daemonset --image marked/image --namespace marked-namespace"]
    if "vip" not in on or on & {"pools", "existingPools", "metallb"}:
        words.append("--services")
    else:
        on -= {"allPorts"}  # there is nothing to filter
    words += (OPTIONS[it] for it in sorted(on))
    if "vip" in on and "bgp" not in on:
        words.append("--election k8s")  # raft would need keys on the nodes
    return " ".join(words).split()


def _template(name: str, options: dict[int, ManifestOptions], valid: Variants, templating: Templating) -> Iterator[str]:
    """Yield the template of one installation: its configuration, and its objects."""
    yield from (*_HEAD, f'{{{{- define "kubevip.{name}" }}}}', _SWITCHES)
    yield from templating.mapping({number: _unmark_configuration(it) for number, it in options.items()}, "")
    yield from ("{{- end }}", "", _SWITCHES)
    merged = f'mergeOverwrite (include "kubevip.{name}" . | fromYaml) (include "kubevip.config" . | fromJson)'
    made = {number: [*map(_unmark_object, objects.daemonset(it))] for number, it in options.items()}
    lines = templating.documents(made, lambda it: (it["kind"], it["metadata"]["name"]))
    yield from templating.only_in(options, valid, [f'{{{{- $config := printf "%s\\n" ({merged} | toYaml) }}}}', *lines])


def _unmark_configuration(wanted: ManifestOptions) -> Any:  # Any: YAML
    """Return the configuration with expressions for all that depends on values."""
    written = configuration(wanted)
    if wanted.finds_nodes:
        source = written["sources"]["k8s"]
        source.pop("spread", None)
        _let_override(source, "spread", "$on.spread")
    return _unmark(written)


def _unmark_object(made: Any) -> Any:  # Any: YAML
    """Return an object with expressions for all that depends on values."""
    if "config.yaml" in made.get("data", ()):
        made["data"]["config.yaml"] = Verbatim("|{{ trim $config | nindent 4 }}")
    elif made["metadata"]["name"] == POOLS:
        made["data"] = Verbatim('{{ include "kubevip.pools" . }}')
    elif made["kind"] == "DaemonSet":
        pod = made["spec"]["template"]
        _add_pod_values(pod)
        for key in ("nodeSelector", "tolerations", "imagePullSecrets"):
            _let_override(pod["spec"], key, f".Values.{key}")
        _let_override(pod["spec"]["containers"][0], "resources", ".Values.resources")
        # Helm keeps a field that it does not write, and an applied manifest may have set Never.
        pod["spec"]["containers"][0]["imagePullPolicy"] = Verbatim('{{ include "kubevip.pullPolicy" . }}')
    return _unmark(made)


def _add_pod_values(pod: Any) -> None:  # Any: YAML
    """Merge the values into a Pod's template. The selector needs its labels, and a rollout its digest, so those win."""
    metadata = pod["metadata"]
    del metadata["annotations"][DIGEST]
    digest = f'(dict "{DIGEST}" (sha256sum $config | trunc 8))'
    metadata["annotations"] = _merge(_constant(metadata["annotations"]), _value("podAnnotations"), digest)
    metadata["labels"] = _merge(_value("podLabels"), _constant(metadata["labels"]))
    spec = pod["spec"]
    _let_override(spec, "securityContext", ".Values.podSecurityContext")
    if "affinity" in spec:  # it keeps the Pods on the control plane
        both = f"(list {_constant(spec['affinity'])} {_value('affinity')})"
        spec["affinity"] = Verbatim(f'{{{{ include "kubevip.affinity" {both} }}}}')
    else:
        _let_override(spec, "affinity", ".Values.affinity")


def _merge(*expressions: str) -> Verbatim:
    """Return the expression that merges mappings. A later one wins."""
    return Verbatim(f"{{{{ mergeOverwrite {' '.join(expressions)} | toJson }}}}")


def _constant(mapping: object) -> str:
    return f"(fromJson `{json.dumps(mapping)}`)"


def _value(name: str) -> str:
    return f"(deepCopy (.Values.{name} | default dict))"


def _let_override(part: dict[str, object], key: str, value: str) -> None:
    part[Overridable(key, value)] = part.pop(key, None)


def _unmark(value: Any, key: str = "") -> Any:  # Any: YAML
    """Return a value with expressions in the place of the markers."""
    if key in ("bgp", "cloud"):
        return Verbatim(f'{{{{ include "kubevip.{key}" . }}}}')
    if isinstance(value, dict):
        return {name: _unmark(it, name) for name, it in value.items()}
    if isinstance(value, list):
        return [_unmark(it) for it in value]
    if not isinstance(value, str) or not (markers := _MARKER.findall(value)):
        return value
    expressions = " ".join(MARKERS[it] for it in markers)
    if value in MARKERS:
        return Verbatim(f"{{{{ quote {expressions} }}}}")
    return Verbatim(f'{{{{ printf "{_MARKER.sub("%s", value)}" {expressions} | quote }}}}')
