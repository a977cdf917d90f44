"""The manual's playbook for the Ansible role."""

import re

from tests.checkout import ROOT
from tests.machines.fleet import BALANCER, with_steady_timing
from tests.machines.machines import LISTED

GUIDE = (ROOT / "docs/how-to/install/bare-metal.md").read_text()
PLAY = re.search(r"^\$ (ansible-playbook .*)", GUIDE, re.MULTILINE)[1]
CONFIG = with_steady_timing(LISTED) + BALANCER
