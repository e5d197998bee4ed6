"""The machines and commands of the guide about two servers: a club with a second server, and Ceph in its internet."""

import asyncio
import re
import threading
from contextlib import closing, contextmanager, suppress
from functools import partial
from urllib.parse import urlsplit

import obstore
from obstore.store import S3Store

from tests.e2e.pages import Page
from tests.e2e.small_server import SmallServer
from tests.s3_server import keys
from tests.tcp_server import start_tcp_server
from tests.week.club import DOMAIN, Club

SECOND = "chat2.example.org"
S3_PORT = 7480
QUESTIONS = "--name 'Chess club' --founder Ana --documents none --accept-terms --yes"


@contextmanager
def forwarding(host, port):
    """Passes the connections to :data:`S3_PORT` of a host on to a port of the test's own loopback."""

    async def copy(reader, writer):
        with suppress(OSError):
            while data := await reader.read(1 << 16):
                writer.write(data)
                await writer.drain()
        writer.close()

    async def connected(reader, writer):
        inner_reader, inner_writer = await asyncio.open_connection("127.0.0.1", port)
        with closing(inner_writer):
            await asyncio.gather(copy(reader, inner_writer), copy(inner_reader, writer))

    async def serve():
        with host.entered():
            server = await start_tcp_server(connected, host.ipv4, S3_PORT)
        listening.set()
        await asyncio.to_thread(ended.wait)
        server.close()

    listening, ended = threading.Event(), threading.Event()
    thread = threading.Thread(target=asyncio.run, args=(serve(),))
    thread.start()
    try:
        listening.wait()
        yield
    finally:
        ended.set()
        thread.join()


class TwoServers(Club):
    """``servers``: the machines by their domain names. ``provider``: the host at which ``s3`` is to be reached."""

    def __init__(self, world, folder, s3):
        self.provider, host = world.internet.host("provider"), world.internet.host("second")
        super().__init__(world, folder)
        second = world.machine(host, partial(SmallServer, programs=self._programs))
        self.servers = {DOMAIN: self.server, SECOND: second}
        world.internet.resolve({name: [server.host.ipv4] for name, server in self.servers.items()})
        name = s3.new_bucket()
        self.guide = Page("docs/guides/deployment.md", {"s3://club/": f"s3://{name}/"}, begin="## Two servers")
        options = {"config": keys(), "client_options": {"allow_http": True}}
        self._bucket = S3Store(name, prefix="store", endpoint=s3.environment["AWS_ENDPOINT_URL"], **options)
        second.variables["REQUESTS_CA_BUNDLE"] = self.server.variables["REQUESTS_CA_BUNDLE"]
        exported = keys() | {"AWS_ENDPOINT_URL": f"http://{self.provider.ipv4}:{S3_PORT}"}
        assert set(re.findall(r"(\w+)=", self.guide.take(self.server, "export"))) == set(exported)
        for server in self.servers.values():
            server.variables |= exported

    def objects(self, prefix):
        """Returns the bucket's objects below a prefix."""
        paths = [entry["path"] for entries in obstore.list(self._bucket, prefix) for entry in entries]
        return [bytes(obstore.get(self._bucket, path).bytes()) for path in paths]

    def close_bucket(self):
        """Makes the provider refuse all connections, also the open ones."""
        rules = "chain input { type filter hook input priority filter; meta l4proto tcp reject with tcp reset; }"
        self.provider.run("nft", "-f", "-", stdin=f"table inet closed {{\n{rules}\n}}")

    def found(self):
        """Runs `dcnr init` on the first server. Returns what it prints for copying, with the links for members by domain name."""
        output = self.server.run(f"{self.guide.take(self.server, 'dcnr init')} {QUESTIONS}").output
        volunteer, own = re.findall(r"dcnr service install join .*", output)
        [second] = re.findall(r"dcnr init .*", output)
        assert second.partition(" --acme-directory")[0] == self.guide.take(self.server, "dcnr init")
        members = {urlsplit(link).hostname: link for link in re.findall(r"https://\S+#join=\S+", output)}
        [founder] = re.findall(r"#key=([\w-]+)", output)
        return {"founder": founder, "members": members, "own": own, "volunteer": volunteer, "second": second}

    def move_key_home(self):
        assert "The server has deleted its copy" in self.ana.run("dcnr identity backup stick/dcnr-key").screen
