"""The configuration that a node starts with, and the copy in its state directory."""

import os

import pytest

from kubevip.errors import ConfigError
from kubevip_daemon._config.last_good import LastGood
from kubevip_daemon._config.loading import load_plugins
from kubevip_daemon._config.options import Options
from kubevip_daemon._process.state_dir import why_unwritable

GOOD = b"""\
apiVersion: kubevip/v1
elections: {raft: {insecure: true, members: [{name: n1, address: 192.0.2.1}]}}
virtualIPs: [{name: web, address: 192.0.2.75}]
"""


@pytest.fixture
def file(tmp_path):
    return tmp_path / "config.yaml"


def last_good(file):
    options = Options(config=file, state_dir=file.parent, node="n1", plugins=("raft", "arp"))
    return LastGood(options, load_plugins(options))


@pytest.mark.parametrize(
    "text",
    [b"", b"\t{", GOOD + b"loadBalancer: []", GOOD.replace(b"raft", b"rfat"), GOOD.replace(b"n1", b"m1"), None],
    ids=["empty", "no YAML", "unknown key", "unknown provider", "this node is missing", "gone"],
)
def test_node_starts_with_the_copy_when_the_file_is_refused(file, text, caplog):
    copy = last_good(file)
    copy.save(GOOD)
    if text is not None:
        file.write_bytes(text)
    loaded = copy.choose()
    assert loaded.file.text == GOOD
    assert loaded.base.instances[0].section.data == {"path": str(file)}, "it follows the file, not the copy"
    assert caplog.messages == [f"{file} is refused: starting with its last good version, {copy.path}"]


def test_node_prefers_a_good_file_to_the_copy(file):
    last_good(file).save(GOOD)
    file.write_bytes(new := GOOD.replace(b".75", b".76"))
    assert last_good(file).choose().file.text == new


def test_copy_is_private_and_belongs_to_one_path(file):
    last_good(file).save(GOOD)
    assert [it.stat().st_mode & 0o777 for it in file.parent.iterdir()] == [0o600]
    with pytest.raises(ConfigError, match=r"other\.yaml: cannot be read"):
        last_good(file.with_name("other.yaml")).choose()


def test_damaged_copy_hides_no_error_of_the_file(file):
    last_good(file).save(b"\0")
    file.write_bytes(b"")
    with pytest.raises(ConfigError, match=r"config\.yaml: is empty"):
        last_good(file).choose()


def test_look_at_the_state_directory_writes_nothing(tmp_path):
    os.utime(tmp_path, (0, 0))
    assert (why_unwritable(tmp_path), tmp_path.stat().st_mtime) == ("", 0)
    assert why_unwritable(tmp_path / "gone").endswith("gone cannot be written: No such file or directory")
