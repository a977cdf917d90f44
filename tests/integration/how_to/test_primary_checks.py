"""The guide's checks for a database's primary tell a writable server from a read-only one."""

import subprocess

import pytest
from tests.integration.databases import check_from_guide, database, find_server
from tests.support.waiting import wait_until

from kubevip.testing import free_port

pytestmark = [pytest.mark.long, pytest.mark.slow, pytest.mark.timeout(300)]


def expect_pass_after(promotion, product, port):
    wait_until(lambda: check_from_guide(product, port), "")
    assert check_from_guide(f"{product} primary", port)
    subprocess.run(promotion, check=True)
    wait_until(lambda: check_from_guide(f"{product} primary", port), "")


def test_postgresql_passes_only_after_its_promotion():
    port = free_port()
    create_role = 'echo CREATE ROLE kubevip LOGIN | "$0" --single -D data postgres'
    with database(
        ["initdb", "--no-sync", "-U", "postgres", "-A", "trust", "data"],
        ["sh", "-c", create_role, find_server("postgres")],
        ["touch", "data/standby.signal"],
        ["postgres", "-F", "-D", "data", "-k", "FOLDER", "-h", "127.0.0.1", "-p", str(port)],
    ):
        promotion = ["psql", f"host=127.0.0.1 port={port} user=postgres", "-c", "SELECT pg_promote()"]
        expect_pass_after(promotion, "PostgreSQL", port)


def test_mysql_or_mariadb_passes_only_while_it_is_writable():
    port = free_port()
    options = ["--no-defaults", "--datadir=FOLDER/data"]
    if b"MariaDB" in subprocess.check_output([find_server("mysqld"), "--version"]):
        product = "MariaDB"
        install = ["mariadb-install-db", *options, "--skip-test-db", "--auth-root-authentication-method=normal"]
    else:
        product = "MySQL"
        install = ["mysqld", *options, "--initialize-insecure"]
    listen = ["--bind-address=127.0.0.1", f"--port={port}", "--socket=FOLDER/socket", "--loose-mysqlx=0"]
    with database(
        install,
        ["sh", "-c", "echo 'CREATE USER kubevip;' > init.sql"],
        ["mysqld", *options, *listen, "--read-only", "--init-file=FOLDER/init.sql"],
    ):
        promotion = ["mysql", "--no-defaults", "-h127.0.0.1", f"-P{port}", "-uroot", "-e", "SET GLOBAL read_only = OFF"]
        expect_pass_after(promotion, product, port)
