"""Lets HAProxy or keepalived judge the import of many seeded files: `python -m tests.judges haproxy --seeds 2000`."""

import argparse
import shutil
import sys
import tempfile
from functools import partial
from pathlib import Path

from tests.judges import haproxy, haproxy_tcp, keepalived

from kubevip_lab._network.sandbox import call

JUDGES = {
    "haproxy": (haproxy.judge, 10 * haproxy.BATCH),
    "haproxy-tcp": (haproxy_tcp.judge, haproxy_tcp.BATCH),
    "keepalived": (keepalived.judge, keepalived.BATCH),
}

parser = argparse.ArgumentParser(description=__doc__)
parser.add_argument("peer", choices=JUDGES)
parser.add_argument("--first", type=int, default=0)
parser.add_argument("--seeds", type=int, default=1000)
options, status = parser.parse_args(), 0
judge, step = JUDGES[options.peer]
for first in range(options.first, options.first + options.seeds, step):
    seeds, folder = range(first, min(first + step, options.first + options.seeds)), Path(tempfile.mkdtemp())
    result = call(partial(judge, seeds, folder))
    for seed, difference in result["differences"].items():
        print(f"seed {seed}: {difference}")
    print(f"seeds {first} to {seeds[-1]}: {len(result['compared'])} import whole, {len(result['differences'])} differ")
    if result["differences"]:
        status = 1
        print(f"the files and the logs are in {folder}")
    else:
        shutil.rmtree(folder)
sys.exit(status)
