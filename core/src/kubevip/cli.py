"""The public API for plugins that add a subcommand to `kubevip`. This module only re-exports names.

- `survey` reads and validates a configuration as the daemon would.
- `whole_parser` returns the parser of kubevip's command line.
- `needs_quotes` tells you whether a string needs quotes in the YAML that your command prints.
"""

from kubevip._plugins.machine import read_machine
from kubevip._plugins.registry import installed_providers
from kubevip._runtime.resolved import ResolvedInstance
from kubevip._structuring.scalars import key_of
from kubevip_daemon._cli.main import add_configuration_arguments, whole_parser
from kubevip_daemon._cli.quoting import needs_quotes
from kubevip_daemon._config.options import Options, options_from
from kubevip_daemon._config.review.files import ConfiguredFile
from kubevip_daemon._config.survey import Answer, Survey, survey

__all__ = [
    "Answer",
    "ConfiguredFile",
    "Options",
    "ResolvedInstance",
    "Survey",
    "add_configuration_arguments",
    "installed_providers",
    "key_of",
    "needs_quotes",
    "options_from",
    "read_machine",
    "survey",
    "whole_parser",
]
