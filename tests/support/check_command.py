"""Runs `kubevip check` in this process, and lists the keys of all providers."""

import json
from functools import cache
from typing import get_args

import attrs

from kubevip import BackendCheck, Kind
from kubevip._plugins.registry import PluginRegistry
from kubevip.cli import key_of
from kubevip.errors import ConfigError
from kubevip_commands._preview import render_check, render_plan, render_refusal
from kubevip_daemon._config.options import Options
from kubevip_daemon._config.survey import survey

load_registry = cache(PluginRegistry.load)


def check(text, directory, *, with_plan=False):
    """Return the exit status and all output for a file with `text`, which may be a mapping."""
    file = directory / "config.yaml"
    file.write_text(text if isinstance(text, str) else json.dumps(text))
    try:
        found = survey(Options(config=file, node="n1", state_dir=directory), load_registry(), is_about_file=True)
    except ConfigError as error:
        return 78, render_refusal(error.problems)
    plan = render_plan(found) if with_plan and not found.is_refused else ""
    return 78 if found.errors else 0, f"{render_check(found)}\n{plan}"


def list_keys():
    """Return the field of each key of every provider's sections, by "PACKAGE.CLASS.KEY"."""
    registry = load_registry()
    providers = [it for kind in Kind for it in registry.providers(kind).values() if it.name != "static"]
    waiting = [BackendCheck, *(it.config for it in providers), *(it.options for it in providers)]
    seen = set()
    keys = {}
    for form in waiting:
        waiting.extend(get_args(form))
        if isinstance(form, type) and attrs.has(form) and form not in seen:
            seen.add(form)
            package = form.__module__.partition(".")[0].removeprefix("kubevip_")
            for field in attrs.fields(attrs.resolve_types(form)):
                keys[f"{package}.{form.__name__}.{key_of(field)}"] = field
                waiting.append(field.type)
    return keys
