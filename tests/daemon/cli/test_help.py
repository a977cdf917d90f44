"""`kubevip --help` lists the commands by task."""

import re

from kubevip.cli import whole_parser
from kubevip_commands._grammar import read_grammar
from kubevip_daemon._cli.help import Entry, ParserWithCategories


def test_help_lists_each_command_once_and_init_first():
    listed = re.findall(r"^    (\S+)", whole_parser().format_help(), re.MULTILINE)
    assert listed[:2] == ["init", "join"]
    assert sorted(listed) == sorted(read_grammar()[0].commands)


def test_commands_without_a_category_come_last(transcript):
    parser = ParserWithCategories(prog="kubevip", description="Does things.")
    parser.entries = (
        Entry("hello", "", "", is_built_in=False),
        Entry("status", "show 100% of it", "get started", is_built_in=True),
        Entry("a-name-that-is-long", "has a long summary " * 5, "OSPF", is_built_in=False),
        Entry("init", "begin", "get started", is_built_in=False),
    )
    transcript(parser.format_help())
