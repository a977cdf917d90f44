"""Tools for a plugin's command that reads a configuration as the daemon would, or describes the command line."""

from kubevip._cli.main import add_configuration_arguments, whole_parser
from kubevip._config.options import Options, options_from
from kubevip._config.resolved import ResolvedInstance
from kubevip._config.survey import Answer, Survey, survey
from kubevip._contract.machine import read_machine

__all__ = [
    "Answer",
    "Options",
    "ResolvedInstance",
    "Survey",
    "add_configuration_arguments",
    "options_from",
    "read_machine",
    "survey",
    "whole_parser",
]
