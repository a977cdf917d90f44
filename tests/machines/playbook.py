"""The manual's playbook for the Ansible role."""

import re

from tests.machines.fleet import BALANCER, with_steady_timing
from tests.machines.machines import LISTED
from tests.support.checkout import ROOT

GUIDE = (ROOT / "docs/how-to/install/bare-metal.md").read_text()
PLAY = re.search(r"^\$ (ansible-playbook .*)", GUIDE, re.MULTILINE)[1]
CONFIG = with_steady_timing(LISTED) + BALANCER
