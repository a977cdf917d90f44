"""The benchmarks count what a user gets."""

from __future__ import annotations

import os
import runpy
import subprocess
import sys
from contextlib import ExitStack

import pytest
from tests.support.checkout import ROOT

MAP_FILE = """
import mmap, sys
with open(sys.argv[1]) as file, mmap.mmap(file.fileno(), 0, prot=mmap.PROT_READ) as pages:
    private = pages[:]
    print(flush=True)
    sys.stdin.read()
"""

OPENSSL_CONFIGURATION = """
openssl_conf = start
[start]
ssl_conf = tls
[tls]
system_default = defaults
[defaults]
Ciphersuites = TLS_AES_128_CCM_SHA256
"""

LIST_CIPHERS = "import ssl; print(*(it['name'] for it in ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT).get_ciphers()))"

BENCHMARK = f"""
import ssl, subprocess, sys
from report import arguments
print(arguments("Lists the ciphers.", rounds=1).rounds)
{LIST_CIPHERS}
sys.stdout.flush()
subprocess.run([sys.executable, "-c", {LIST_CIPHERS!r}])
"""


@pytest.mark.process
def test_benchmark_and_its_children_ignore_openssl_cnf(tmp_path) -> None:
    file = tmp_path / "openssl.cnf"
    file.write_text(OPENSSL_CONFIGURATION)

    def run(configuration, *arguments):
        environment = {**os.environ, "OPENSSL_CONF": str(configuration)}
        command = [sys.executable, "-c", *arguments]
        return subprocess.check_output(command, cwd=ROOT / "benchmarks", env=environment, text=True, timeout=30)

    defaults = run(os.devnull, LIST_CIPHERS)
    assert run(file, LIST_CIPHERS) != defaults

    assert run(file, BENCHMARK, "--rounds", "7") == f"7\n{defaults}{defaults}"


@pytest.mark.process
def test_memory_counts_a_shared_page_once_and_in_full(tmp_path) -> None:
    count_megabytes = runpy.run_path(str(ROOT / "benchmarks" / "memory.py"))["count_megabytes"]
    file = tmp_path / "library"
    file.write_bytes(bytes(50_000_000))
    command = [sys.executable, "-S", "-c", MAP_FILE, file]
    pids = []
    with ExitStack() as stack:
        for _ in range(3):
            process = stack.enter_context(subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE))
            process.stdout.readline()
            pids.append(process.pid)

        assert 100 < count_megabytes(pids[:1]) < 140
        assert 150 < count_megabytes(pids[:2]) < 190
