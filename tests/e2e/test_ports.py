"""An orchestrator whose port the system has lent to another program's outgoing connection."""

import socket
import struct
import sys

import pytest

from dcnr.runtime.home.ports import is_borrowed
from tests.e2e.processes import Processes
from tests.waiting import until

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="elsewhere, a connection does not block its port")


def test_it_waits_for_the_port_and_then_listens(tmp_path):
    processes = Processes(tmp_path)
    with socket.create_server(("127.0.0.1", 0)) as other, socket.create_connection(other.getsockname()) as outgoing:
        port = outgoing.getsockname()[1]
        assert (is_borrowed(port), is_borrowed(other.getsockname()[1])) == (True, False)
        try:
            orchestrator = processes.launch("orchestrator", "orchestrator", "--listen", f"127.0.0.1:{port}")
            log = tmp_path / "orchestrator" / "log.jsonl"
            until(lambda: log.exists() and "outgoing connection" in log.read_text())
            outgoing.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))  # Without TIME_WAIT.
            outgoing.close()
            until(lambda: f"listens on 127.0.0.1:{port}" in log.read_text())
            assert orchestrator.process.poll() is None
        finally:
            processes.end()
