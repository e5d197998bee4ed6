"""A proxy that runs under another account, through which a test reaches its own server as that account."""

import asyncio
import os
import socket
import subprocess
import sys
from contextlib import contextmanager

USER = 54321


@contextmanager
def as_other_account(address):
    """Yields an address whose connections reach ``address``, a loopback ``HOST:PORT``, from sockets of another account."""
    import pytest

    if sys.platform == "win32" or os.geteuid():
        pytest.skip("only root can run a process under another account")
    with socket.create_server(("127.0.0.1", 0)) as listener:
        command = [sys.executable, "-I", "-S", __file__, str(listener.fileno()), address]
        with subprocess.Popen(command, pass_fds=[listener.fileno()]) as proxy:
            try:
                yield f"127.0.0.1:{listener.getsockname()[1]}"
            finally:
                proxy.kill()


async def _copy(reader, writer):
    while data := await reader.read(1 << 16):
        writer.write(data)
    writer.close()


async def _forward(descriptor, address):
    async def connected(reader, writer):
        host, _, port = address.rpartition(":")
        server_reader, server_writer = await asyncio.open_connection(host, int(port))
        await asyncio.gather(_copy(reader, server_writer), _copy(server_reader, writer), return_exceptions=True)

    server = await asyncio.start_server(connected, sock=socket.socket(fileno=int(descriptor)))
    os.setuid(USER)  # Only now, because that account may be unable to read Python's files.
    await server.serve_forever()


if __name__ == "__main__":
    asyncio.run(_forward(*sys.argv[1:]))
