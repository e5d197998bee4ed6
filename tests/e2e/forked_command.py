"""A `dcnr` command with the interface of ``subprocess.Popen``, which is forked because a new program takes seconds to load.

If it starts a local network, those processes come from the same fork server. With the marker ``plain_processes``, it is a new program.
"""

import os
import subprocess
import sys

from dcnr.base.platform.children import command
from dcnr.base.platform.forks import can_fork
from dcnr.runtime.local.forks import FORK_SERVERS, PNODE
from tests.fork_server import PLAIN

CLI = "dcnr.cli.main"
INHERITED = -1


def start_command(*arguments, stdout, stderr=None, text=False, env=os.environ):
    """Starts a command without input. The keywords are those of ``Popen``; a file must be open for appending."""
    options = {"stdin": subprocess.DEVNULL, "stdout": stdout, "stderr": stderr, "text": text, "env": env}
    if PLAIN in os.environ or not can_fork():
        return subprocess.Popen(command(CLI, *arguments), **options)
    return ForkedCommand(arguments, **options)


class ForkedCommand(subprocess.Popen):
    def __init__(self, arguments, env, **options):
        self._environment = env
        super().__init__(list(map(str, arguments)), **options)

    def _get_handles(self, *streams):
        self._descriptors = super()._get_handles(*streams)
        return self._descriptors

    def _execute_child(self, *_):
        stdin, _, _, stdout, _, stderr = self._descriptors
        paths = [f"/proc/{os.getpid()}/fd/{file}" for file in (stdin, stdout)]
        with open(2 if stderr == INHERITED else stderr, "wb", closefd=False) as errors:
            self._forked = FORK_SERVERS.popen(__name__, [*paths, *self.args], self._environment, errors, PNODE)
        with self._forked.stdin, self._forked.stdout:
            self._forked.stdout.read()  # It ends when the child has opened its streams.
        self._close_pipe_fds(*self._descriptors)
        self.pid = self._forked.pid

    def poll(self):
        self.returncode = self._forked.poll()
        return self.returncode

    def wait(self, timeout=None):
        self.returncode = self._forked.wait(timeout)
        return self.returncode


def main():
    from dcnr.cli import main as cli

    _, stdin, stdout, *arguments = sys.argv
    os.dup2(os.open(stdin, os.O_RDONLY), 0)
    os.dup2(os.open(stdout, os.O_WRONLY | os.O_APPEND), 1)
    share_fork_server()
    sys.argv, sys.orig_argv = [CLI, *arguments], command(CLI, *arguments)
    cli.main()


def share_fork_server(*wrapper):
    """Lets local networks fork their processes from the test's server. ``wrapper``: a module with arguments that runs each of them."""
    start_program = FORK_SERVERS.popen

    def popen(module, arguments, environment, stderr, loaded):
        if loaded is None:
            return start_program(module, arguments, environment, stderr, loaded)
        module, *arguments = *wrapper, module, *arguments
        return FORK_SERVERS.popen_alike(module, arguments, environment, stderr)

    FORK_SERVERS.popen, FORK_SERVERS.prepare = popen, lambda *_: None
