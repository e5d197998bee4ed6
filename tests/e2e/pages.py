"""The commands of a page of the documentation, in their order."""

import re
from collections import deque

from tests.sources import ROOT

NOT_RUN = {
    r"make demo$": "it installs; test_dashboard.py runs the demo",
    r"source \S+/bin/activate$": "the tests run in an environment",
    r"sh \S*install\b|~/\.local/bin/dcnr service install join|pip install": "test_installation.py runs it",
    r"python3 -m venv": "test_installation.py makes an environment without downloads",
}
"""Patterns of the commands that are left out, each with the reason."""
_COMMENT = re.compile(r"(^|\s)#.*")


class Page:
    """Each line of a block of shell commands is a command, and so is each block of Python. Blocks of ``text`` or no language are output.

    ``changes``: texts that are replaced in commands. Leaving the ``with`` block checks that every command has run and each change applied.
    The commands in the last column of a table whose header ends with "command" follow those of the blocks.
    ``begin`` and ``end``: headings that bound the part of the page which is used.
    """

    def __init__(self, path, changes=(), *, begin="", end=""):
        text = (ROOT / path).read_text()
        self.text = text[text.index(begin) : text.index(end) if end else None]
        self.changes = dict(changes)
        self._unused = set(self.changes)
        self._left = deque()
        for language, block in re.findall(r"^ *```(\w*)\n(.*?)^ *```$", self.text, re.MULTILINE | re.DOTALL):
            assert language in ("sh", "python", "text", ""), f"{path}: the test cannot run a block of {language}"
            if language == "python":
                self._left.append((block, True))
            elif language == "sh":
                lines = filter(None, (_COMMENT.sub("", line).strip() for line in block.splitlines()))
                self._left += [(line, False) for line in lines if not any(re.match(one, line) for one in NOT_RUN)]
        for rows in re.findall(r"^\|.* command \|\n((?:\|.*\n)+)", self.text, re.MULTILINE):
            for row in rows.splitlines():
                self._left += [(line, False) for line in re.findall(r"`(dcnr [^`]*)`", row.split("|")[-2])]

    def __enter__(self):
        return self

    def __exit__(self, kind, *_):
        assert kind or not self._left, f"commands that have not run: {[line for line, _ in self._left]}"
        assert kind or not self._unused, f"changes that no command needs: {self._unused}"

    @property
    def left(self):
        """The number of commands that have not run."""
        return len(self._left)

    def skip_to_last(self, count):
        """Continues an earlier run that had so many commands left."""
        while self.left > count:
            self._changed(self._left.popleft()[0])

    def start(self, machine, beginning, **placeholders):
        """Runs the commands before the next one with this beginning, each of which must succeed, and starts that one."""
        line, python = self._reach(machine, beginning)
        for name, value in placeholders.items():
            line, count = re.subn(rf"\b{name}\b", value, line)
            assert count, f"{line} has no {name}"
        return machine.start(line, python=python)

    def run(self, machine, beginning, **placeholders):
        return self.start(machine, beginning, **placeholders).finish()

    def take(self, machine, beginning):
        """Like :meth:`start`, but returns the command, for several machines."""
        return self._reach(machine, beginning)[0]

    def inline(self, beginning):
        """The shortest command with this beginning that the text names outside of blocks."""
        return self._changed(min(re.findall(f"`({re.escape(beginning)}[^`]*)`", self.text), key=len))

    def _reach(self, machine, beginning):
        assert any(line.startswith(beginning) for line, _ in self._left), f"the page has no further `{beginning}`"
        while True:
            line, python = self._left.popleft()
            if line.startswith(beginning):
                return self._changed(line), python
            machine.start(self._changed(line), python=python).finish()

    def _changed(self, line):
        for old, new in self.changes.items():
            if old in line:
                self._unused.discard(old)
                line = line.replace(old, new)
        return line
