"""Reads kube-vip's flags and variables as kube-vip does: a variable overrides a flag, unless it is empty."""

from __future__ import annotations

import argparse
import difflib
import re
from ipaddress import ip_address
from typing import TYPE_CHECKING

from kubevip import Place, Problem
from kubevip.errors import ConfigError
from kubevip_manager._translation.names import LONG_TIMING, MISSING, OLD_VARIABLES, SETTINGS, SHORT_FLAGS

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping

    from kubevip import IPAddress

#: strconv.ParseBool, which reads them in kube-vip.
BOOLEANS = {
    **dict.fromkeys(("1", "t", "T", "TRUE", "true", "True"), True),
    **dict.fromkeys(("0", "f", "F", "FALSE", "false", "False"), False),
}
#: Variables in lower case that are for other programs.
_OF_OTHERS = re.compile(r"container|(https?|ftp|all|no)_proxy")


def add_flags(parser: argparse.ArgumentParser) -> None:
    """Add kube-vip's flags, hidden from `--help`. A boolean flag may stand alone or take a value such as `=false`."""
    for name, (flag, default) in SETTINGS.items():
        spellings = (flag, *SHORT_FLAGS.get(name, ()))
        if flag and isinstance(default, bool):
            parser.add_argument(*spellings, dest=name, nargs="?", const="true", help=argparse.SUPPRESS)
        elif flag:
            action = "append" if name == "bgp_peers" else "store"
            parser.add_argument(*spellings, dest=name, action=action, help=argparse.SUPPRESS)


def unknown_variables(environment: Mapping[str, str]) -> Iterator[str]:
    """Yield a warning for each unknown variable that looks like a kube-vip setting."""
    for name in sorted(environment.keys() - SETTINGS.keys() - OLD_VARIABLES.keys()):
        if name[:1].islower() and not _OF_OTHERS.fullmatch(name):
            near = difflib.get_close_matches(name.lower(), SETTINGS, n=1, cutoff=0.8)
            meant = f"; did you mean {near[0]}?" if near else ""
            yield f"the variable {name[:80]} is ignored, as kube-vip ignores it{meant}"


class Settings:
    """The values of all settings. `given` has the texts that were set, by variable.

    :raises ConfigError: a value is not of its type, or a missing feature is switched on; it lists all of them.
    """

    def __init__(self, flags: Mapping[str, str | list[str] | None], environment: Mapping[str, str]) -> None:
        self.given: dict[str, str] = {}
        self._places: dict[str, Place] = {}
        for name, setting in SETTINGS.items():
            value = flags.get(name)
            if value is not None:
                self.given[name] = value if isinstance(value, str) else ",".join(value)
                self._places[name] = Place(file=setting.flag)
        for spelling, name in {**OLD_VARIABLES, **{name: name for name in SETTINGS}}.items():
            if environment.get(spelling):
                self.given[name] = environment[spelling]
                self._places[name] = Place(file="environment", path=(spelling,))
        problems = [Problem(place=self._places[name], message=why) for name, why in self._find_invalid_values()]
        if problems:
            raise ConfigError(problems)

    def _find_invalid_values(self) -> Iterator[tuple[str, str]]:
        for name, text in self.given.items():
            default = SETTINGS[name].default
            if isinstance(default, bool) and text not in BOOLEANS:
                yield name, f'expected true or false, got "{text[:40]}"'
            elif type(default) is int and not re.fullmatch(r"-?[0-9]{1,10}", text):
                yield name, f'expected a whole number without a unit, got "{text[:40]}"'
            elif name in MISSING and (BOOLEANS[text] if isinstance(default, bool) else text):
                _, feature, remedy = MISSING[name]
                yield name, f"kubevip has no {feature}; {remedy}"

    def text(self, name: str) -> str:
        """Return the value of a setting as a text."""
        return self.given.get(name, str(SETTINGS[name].default)).strip()

    def is_on(self, name: str) -> bool:
        """Return the value of a boolean setting."""
        return BOOLEANS[self.text(name)]

    def number(self, name: str) -> int:
        """Return the value of a setting that is a number."""
        return int(self.text(name))

    def lease_timing(self) -> tuple[int, int, int]:
        """Return the Lease duration, the renew deadline and the retry period, in seconds.

        kube-vip has had a short and a long set of defaults. The short set is safe next to either: a Lease states how
        long other candidates must wait, and the versions that ignore this value use the short defaults. If the user
        sets the duration, the long defaults are tried first, because a short deadline would then not speed up a
        failover.

        :raises ConfigError: the given values are invalid with both sets of defaults.
        """
        short = [self.number(name) for name in LONG_TIMING]
        long = [self.number(name) if name in self.given else it for name, it in LONG_TIMING.items()]
        for duration, deadline, period in (long, short) if "vip_leaseduration" in self.given else (short, long):
            if duration > deadline > 1.2 * period > 0:  # client-go's rule
                return duration, deadline, period
        rule = "expected more than vip_renewdeadline, and that more than 1.2 times vip_retryperiod"
        raise self.error("vip_leaseduration", f"{rule}; got {short[0]}, {short[1]} and {short[2]}")

    def listed(self, name: str) -> list[str]:
        """Return the items of a setting that is a list with commas."""
        return [it.strip() for it in self.text(name).split(",") if it.strip()]

    def read_address(self, name: str, text: str) -> IPAddress:
        """Parse an address that is part of a setting.

        :raises ConfigError: `text` is not an IP address.
        """
        try:
            return ip_address(text)
        except ValueError:
            raise self.error(name, f'expected an IPv4 or IPv6 address, got "{text[:60]}"') from None

    def error(self, name: str, message: str) -> ConfigError:
        """Return an error about a setting, under the name by which it was given."""
        place = self._places.get(name, Place(file="environment", path=(name,)))
        return ConfigError([Problem(place=place, message=message)])
