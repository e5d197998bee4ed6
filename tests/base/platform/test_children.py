"""No child is orphaned or left a zombie, whether it or its parent is killed."""

import os
import subprocess
import sys

import psutil
import pytest

from dcnr.base.platform import children
from tests.blocking_calls import no_blocking_call_on_the_loop  # noqa: F401

STARTS = {
    "frames": "pipes = child.open_pipes(); print('noise', flush=True); pipes.out.write(b'1\\n'); pipes.out.flush(); hang()",
    "lines": "child.json_lines(lambda: itertools.chain([print('noise', flush=True) or 1], iter(hang, 0)))()",
}


@pytest.fixture
def environment(tmp_path):
    for name, start in STARTS.items():
        head = "import itertools, threading; from dcnr.runtime.process import child; hang = threading.Event().wait"
        (tmp_path / f"{name}.py").write_text(f"{head}\n{start}")
    (tmp_path / "forking.py").write_text("import os, signal; os.fork() or print(1, flush=True); signal.pause()")
    (tmp_path / "escaping.py").write_text(
        "import os, signal; os.fork() or os.setsid() or print(os.getpid(), flush=True); signal.pause()"
    )
    return os.environ | {"PYTHONPATH": os.pathsep.join([str(tmp_path), *sys.path])}


@pytest.mark.parametrize("module", STARTS)
def test_a_busy_child_ends_with_its_parent(module, environment):
    code = f"from dcnr.base.platform import children; c = children.start({module!r}, ()); print(c.stdout.readline(), flush=True); c.wait()"
    pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE}
    with subprocess.Popen([sys.executable, "-c", code], env=environment, **pipes) as parent:
        line = parent.stdout.readline()
        parent.kill()
        errors = parent.communicate(timeout=30)[1]  # The child holds this pipe until it ends.
    assert (line, errors) == (b"b'1\\n'\n", b"noise\n")


def test_a_child_is_killed_and_reaped(environment):
    process = children.start("frames", (), environment)
    process.stdin.write(b"never read")
    children.end(process)
    assert not psutil.pid_exists(process.pid)
    assert (process.stdin.closed, process.stdout.closed) == (True, True)


@pytest.mark.timeout(60)
async def test_a_sandbox_is_killed_with_its_fork(environment, monkeypatch):
    monkeypatch.setattr(children, "_PIPES_CLOSE_S", None)  # Only the fork's death closes the pipe.
    process = await children.start_async("forking", (), environment)
    assert await process.stdout.readline() == b"1\n"
    process.stdin.write(bytes(1 << 20))
    await children.end_async(process)
    assert process.stdout.at_eof(), "the fork holds this pipe too"
    assert not psutil.pid_exists(process.pid)


@pytest.mark.timeout(60)
@pytest.mark.parametrize("unread_bytes", [0, 1 << 20])
async def test_a_child_is_reaped_although_another_process_holds_its_pipes(unread_bytes, environment, monkeypatch):
    monkeypatch.setattr(children, "_PIPES_CLOSE_S", 0.1)
    process = await children.start_async("escaping", (), environment)
    holder = psutil.Process(int(await process.stdout.readline()))
    try:
        process.stdin.write(bytes(unread_bytes))
        await children.end_async(process)
        assert (psutil.pid_exists(process.pid), holder.is_running()) == (False, True)
    finally:
        holder.kill()


def test_a_worker_that_fails_at_its_start_exits_without_aborting():
    code = (
        "import time; from dcnr.runtime.process import child; child.open_pipes(); time.sleep(0.1); raise SystemExit(3)"
    )
    with subprocess.Popen([sys.executable, "-c", code], stdin=subprocess.PIPE) as process:
        assert process.wait(30) == 3
