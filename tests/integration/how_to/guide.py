"""Reads the sections of a guide, and runs their commands as they are written.

In a `console` block the prompt names the machine, as in `n1# ` or `admin$ `, and `> ` continues a command. The lines
below a command are its expected output. A `yaml` block whose first line is `# kubevip edit` is a *fragment*, which the
next `kubevip edit` on n1 adds to the configuration. A block that begins with a file's name is saved on "admin".
"""

import re

import yaml
from tests.integration.how_to.machines import into_lab
from tests.support.checkout import ROOT
from tests.support.waiting import wait_until

FRAGMENT = "# kubevip edit\n"

_BLOCK_OR_HEADING = re.compile(r"^```(\w*)\n((?s:.*?))^```$|^#+ (.*)", re.MULTILINE)
_COMMAND = re.compile(r"^(\w+)[#$] (.*(?:\n> .*)*)\n((?:(?!\w+[#$] ).*\n)*)", re.MULTILINE)
#: These commands change nothing, so a reader repeats them until they show what the guide shows.
_ONLY_READS = re.compile(r"kubevip (status|history)|ping |curl |dig |(psql|mariadb) -h|systemctl is-active|.* s_client")


def read_sections(page):
    """Return the language and the text of each block, by the heading above it."""
    sections = {}
    blocks = []
    for language, block, heading in _BLOCK_OR_HEADING.findall(into_lab((ROOT / page).read_text())):
        if heading:
            blocks = sections.setdefault(heading, [])
        else:
            blocks.append((language, block))
    return sections


def read_block(page, heading, language):
    """Return a section's first block in that language."""
    return next(block for its_language, block in read_sections(page)[heading] if its_language == language)


def merge(old, new):
    """Add a fragment as a reader does: mappings by key, and list items by name. No value may be replaced."""
    if isinstance(old, dict):
        return old | {key: merge(old.get(key), value) for key, value in new.items()}
    if isinstance(old, list):
        return list(merge(_index(old), _index(new)).values())
    assert old in (None, new), f"the reader would have to replace {old} with {new}"
    return new


def _index(items):
    return {item["name"] if isinstance(item, dict) and "name" in item else repr(item): item for item in items}


def generalize(line):
    """Remove from a line of output what differs between runs: times, the interface, and which member leads."""
    line = re.sub(r"\d{4}-\d\d-\d\d [\d:.]+|\b[\d.]+ m?s\b", "TIME", line)
    line = re.sub(r"^raft +(n\d +|- +)?\d+ +(\S+).*", r"raft \2", line)  # only the quorum is the same in every run
    line = re.sub(r"groups (\w+, )*web(, \w+)*", "group web", line)  # raft may have put others on the same node
    return " ".join(line.replace("eth0", "e0").split())


def shows(output, expected):
    """Return whether the output has each expected line. `...` stands for any text."""
    lines = [generalize(line) for line in output.splitlines()]
    patterns = [_to_pattern(generalize(line)) for line in expected.splitlines() if line != "..."]
    return all(any(re.fullmatch(pattern, line) for line in lines) for pattern in patterns)


def _to_pattern(line):
    return ".*".join(map(re.escape, re.split(r"\.\.\.(?!\.)", line)))


class Reader:
    """Types the commands of guides, and pastes the token that was printed last."""

    def __init__(self, machines):
        self.machines = machines
        self._token = ""

    def follow(self, page, *headings):
        for heading in headings:
            blocks = read_sections(page)[heading]
            assert "console" in dict(blocks) or "yaml" in dict(blocks), f"nothing to run in {heading}"
            for language, block in blocks:
                if language == "console":
                    self.type(block)
                elif block.startswith(FRAGMENT):
                    self.edit(block)
                elif file := re.match(r"# (\S+\.yaml)\n", block):
                    (self.machines.directory / "admin" / file[1]).write_text(block)

    def edit(self, fragment):
        home = self.machines.directory / "n1"
        installed = yaml.safe_load((home / "etc/kubevip/config.yaml").read_text())
        (home / "cluster.yaml").write_text(yaml.safe_dump(merge(installed, yaml.safe_load(fragment)), sort_keys=False))

    def type(self, block):
        assert _COMMAND.match(block), f"no prompt of a machine: {block}"
        for machine, command, expected in _COMMAND.findall(block):
            self.run(machine, command.replace("\n> ", "\n"), expected)

    def run(self, machine, command, expected=""):
        """Run a command, which has to succeed and show the expected lines. Return its output."""
        command = command.replace("kv1....", self._token)
        if _ONLY_READS.match(command):
            return wait_until(lambda: [self._check(machine, command, expected)], ignoring=AssertionError)[0]
        if command == "kubevip edit":  # `script` provides the terminal, which shows the answer before the question
            command = "echo y | EDITOR='cp cluster.yaml' script --quiet --return --command 'kubevip edit' /dev/null"
            expected = expected.replace(": y\n", ": ...\n").replace("Applied", "...Applied")
        if command.startswith("kubevip init"):
            command += " --timing relaxed"  # other tests run on the same CPUs
        if command.startswith(("kubevip init", "kubevip join")):
            # Without systemd, these commands do not start the daemon. A second run prints the rest of their output.
            command = f"{command}; systemctl start kubevip; {command}"
            expected = expected.replace("kubevip runs, and starts at boot.\n", "")
        output = self._check(machine, command, expected)
        if token := re.search(r"kv1\.\S+", output):
            self._token = token[0]
        return output

    def _check(self, machine, command, expected):
        output = self.machines.check(machine, command)
        assert shows(output, expected), f"{machine}: {command}\nexpected:\n{expected}\ngot:\n{output}"
        return output
