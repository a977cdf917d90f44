"""Reads a how-to guide, and runs its commands as they are written.

A step is a section whose heading starts with a number, or is "Verify". In a `console` block the prompt names the
machine, as in `n1# ` or `admin$ `, and `> ` continues a command. The lines below a command are its expected output.
A `yaml` block whose first line is a comment with a file's name is saved under that name on the machine "admin".
"""

import re
from pathlib import Path

from tests.integration.how_to.machines import into_lab
from tests.waiting import wait_until

DOCS = Path(__file__).parents[3] / "docs"

_BLOCK = re.compile(r"^```(\w+)\n(.*?)^```$", re.MULTILINE | re.DOTALL)
_COMMAND = re.compile(r"^(\w+)[#$] (.*(?:\n> .*)*)\n((?:(?!\w+[#$] ).*\n)*)", re.MULTILINE)
#: These commands change nothing, so a reader repeats them until they show what the guide shows.
_ONLY_READS = re.compile(r"kubevip (status|history|raft list)|ping |curl |psql -h")


def generalize(line):
    """Remove from a line of output what differs between runs: times, counters, and which member leads."""
    line = re.sub(r"\d{4}-\d\d-\d\d [\d:.]+|\b[\d.]+ m?s\b", "TIME", line)
    line = re.sub(r"\b(leader|follower)\b", "ROLE", line)
    line = re.sub(r"^raft +(n\d|-) +\d+ +(\S+) .*", r"raft \2", line)  # only the quorum is the same in every run
    line = re.sub(r"(?<= http) +\d+ ", " CONNECTIONS ", line)
    return " ".join(line.split())


def shows(output, expected):
    """Return whether the output has each expected line. `...` stands for any text."""
    lines = [generalize(line) for line in output.splitlines()]
    patterns = [re.escape(generalize(line)).replace(r"\.\.\.", ".*") for line in expected.splitlines() if line != "..."]
    return all(any(re.fullmatch(pattern, line) for line in lines) for pattern in patterns)


class Guide:
    def __init__(self, page, machines):
        self._machines = machines
        self.text = into_lab((DOCS / page).read_text())
        self.steps = {}
        """The steps that have not run yet, by their number or "Verify"."""
        for section in re.split(r"^##+ ", self.text, flags=re.MULTILINE)[1:]:
            if name := re.match(r"\d+(?=\.)|Verify", section):
                self.steps[name[0]] = section

    def follow(self, *names):
        """Run the steps with these names, or all that are left."""
        for name in names or list(self.steps):
            for language, block in _BLOCK.findall(self.steps.pop(str(name))):
                file = re.match(r"# (\S+)\n", block)
                if language == "yaml" and file:
                    (self._machines.directory / "admin" / file[1]).write_text(block)
                elif language == "console":
                    self._run_block(block)

    def _run_block(self, block):
        assert _COMMAND.match(block), f"no prompt of a machine: {block}"
        for machine, command, expected in _COMMAND.findall(block):
            self._run_command(machine, command.replace("\n> ", "\n"), expected)

    def _run_command(self, machine, command, expected):
        outputs = []

        def works():
            result = self._machines.run(machine, command)
            outputs.append(f"{result.stdout}exit status {result.returncode}")
            return result.returncode == 0 and shows(result.stdout, expected)

        def explain():
            return f"{machine}: {command}\nexpected:\n{expected}\ngot:\n{outputs[-1]}"

        if _ONLY_READS.match(command):
            wait_until(works, explain=explain)
        else:
            assert works(), explain()
