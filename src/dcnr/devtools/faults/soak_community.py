"""The processes of ``dcnr chaos --soak``: a founder, standbys, PNodes and a proxy, on loopback or with the PNodes behind routers."""

import json
import os
import shutil
import socket
import subprocess
from contextlib import ExitStack, suppress
from dataclasses import replace
from pathlib import Path

import psutil

from dcnr.base.platform import children
from dcnr.client.wiring import connect
from dcnr.compute.datasets.text.tokenizer import byte_tokenizer
from dcnr.devtools.bench.serve_load import model, tiny
from dcnr.devtools.namespaces import Host, Internet
from dcnr.errors import Unavailable
from dcnr.runtime.driver.keys import open_certificate

MAIN = "dcnr.cli.main"
STANDBYS, TRUSTED, VOLUNTEERS = ("standby-1", "standby-2"), ("pnode-1", "pnode-2"), ("volunteer-1", "volunteer-2")
TEMPLATE = (
    "{% for m in messages %}{{ m.role }}: {{ m.content }}\n{% endfor %}{{ 'assistant: ' * add_generation_prompt }}"
)
NGINX = """daemon off; master_process off; pid pid; events {} http { access_log off;
client_body_temp_path .; proxy_temp_path .; fastcgi_temp_path .; uwsgi_temp_path .; scgi_temp_path .;
upstream gateways { server %s fail_timeout=5s; server %s backup max_fails=0 weight=1000;
    server %s backup max_fails=0; server %s backup max_fails=0; }
server { listen %s; location / { proxy_next_upstream_tries 3;
    proxy_pass https://gateways; proxy_set_header Host $http_host; proxy_http_version 1.1; proxy_buffering off;
    proxy_read_timeout 1h; proxy_connect_timeout 2s; proxy_next_upstream error timeout http_503 non_idempotent; } } }"""
"""The documented recipe for several gateways, on loopback and without verifying certificates."""


class Homes:
    """A server, and for each PNode a home whose router lets no connection in."""

    def __init__(self, internet: Internet[Host]) -> None:
        self._internet, self.server = internet, internet.host("server")
        self.machines: dict[str, Host] = {}
        self._routers: dict[str, Host] = {}
        for name in TRUSTED + VOLUNTEERS:
            self._routers[name], [self.machines[name]] = internet.home(f"{name}-router", name)

    def disconnect(self, name: str) -> None:
        """Takes the router of a PNode offline."""
        self._routers[name].run("ip", "link", "set", "wan", "down")

    def reconnect(self, name: str) -> None:
        """Brings the router of a PNode online with another address."""
        self._routers[name].run("ip", "link", "set", "wan", "up")
        self._routers[name] = self._internet.renumber(self._routers[name])


class SoakCommunity:
    """A community in ``folder``, whose processes are known by the names of their homes. With ``homes``, the caller must have entered their
    server."""

    def __init__(self, folder: Path, nginx: str, homes: Homes | None = None) -> None:
        self.homes = homes
        self.folder, self.certificate, self._nginx = folder, folder / "gateways.pem", nginx
        self.running: dict[str, children.ChildProcess] = {}
        open_certificate(self.certificate)
        with ExitStack() as stack:
            probes = [stack.enter_context(socket.create_server(("127.0.0.1", 0))) for _ in range(8)]
            self.address, self.proxy, *free = (f"127.0.0.1:{probe.getsockname()[1]}" for probe in probes)
        self.gateways, tls = free[3:], f"--tls-cert={self.certificate}"
        if homes is not None:
            free[:3] = (address.replace("127.0.0.1", homes.server.ipv4) for address in free[:3])
        listen = "127.0.0.1:0" if homes is None else "0.0.0.0:0"
        pnode = ["pnode", "--listen", listen, "--threads", "1", "--memory", "1GiB", "--bootstrap"]
        self._arguments = {
            "orchestrator": ["orchestrator", "--listen", free[0], "--commands", self.address],
            "gateway": ["gateway", "--listen", free[3], "--network", self.address, tls],
            **{
                name: ["standby", "--listen", free[n], "--http", free[n + 3], tls] for n, name in enumerate(STANDBYS, 1)
            },
            **{name: [*pnode] for name in TRUSTED + VOLUNTEERS},
        }
        self._environment = {name: value for name, value in os.environ.items() if not name.startswith("DCNR_")}

    def command(self, *words: str) -> str:
        """Runs a command as the founder, patiently enough for a long outage. Returns its output, or raises :class:`Unavailable`."""
        line, environment = children.command(MAIN, *words), self._environment | {"DCNR_NETWORK": self.address}
        done = subprocess.run(line, env=environment, input="", capture_output=True, encoding="utf-8", timeout=600)
        if done.returncode:
            raise Unavailable(f"`dcnr {' '.join(words)}` failed: {done.stderr.strip()[-400:]}")
        return done.stdout.strip()

    def found(self) -> None:
        """Gives the running orchestrator a tiny chat model, and starts all other processes."""
        ends = {"eos_token_id": [*byte_tokenizer().encode("\n")]}
        with connect(self.address) as net:
            net.promote(net.add_release(replace(model(tiny()), chat_template=TEMPLATE, generation=ends), "base").id)
        keys = (self.command("identity", "show", "--home", str(self.folder / name)) for name in STANDBYS)
        self.command("charter", "propose", *(f"--add-standby={key}" for key in keys))
        for names, options in ((TRUSTED, ["--trusted"]), (STANDBYS + VOLUNTEERS, [])):
            invite = json.loads(self.command("invite", "--uses", "1000", "--json", *options))["invite"]
            for name in names:
                self._arguments[name].append(invite)
        for name in ("gateway", *STANDBYS, *TRUSTED, *VOLUNTEERS, "proxy"):
            self.start(name)

    def start(self, name: str) -> None:
        """Starts a process without a fork server, so that it shares no memory and its helpers are its children."""
        home, environment = str(self.folder / name), self._environment | {"DCNR_LIFELINE": "1"}
        if name == "proxy":
            Path(home).mkdir(exist_ok=True)
            Path(home, "nginx.conf").write_bytes((NGINX % (*self.gateways, self.gateways[-1], self.proxy)).encode())
            line = [self._nginx, "-e", "stderr", "-p", home, "-c", "nginx.conf"]
        else:
            line = children.command(MAIN, *self._arguments[name], "--home", home)
        if self.homes is not None and name in self.homes.machines:
            line = self.homes.machines[name].command(*line)
        with open(f"{home}.log", "ab") as log:
            self.running[name] = subprocess.Popen(line, env=environment, stdin=subprocess.PIPE, stdout=log, stderr=log)  # type: ignore[assignment]

    def tree(self, name: str) -> list[psutil.Process]:
        """Returns a process with its descendants; nothing if it has ended."""
        process = self.running[name]
        with suppress(psutil.NoSuchProcess):
            if process.poll() is None:
                return [psutil.Process(process.pid), *psutil.Process(process.pid).children(recursive=True)]
        return []

    def inflict(self, name: str, action: str) -> None:
        """Does ``suspend``, ``resume`` or ``kill`` to a process's whole tree. With ``terminate``, it leaves, and loses its home.
        ``disconnect`` takes its router offline."""
        if action == "disconnect":
            assert self.homes is not None
            self.homes.disconnect(name)
            return
        targets = self.tree(name)
        if action == "terminate":  # The process ends its own children.
            targets = targets[:1]
        for process in targets:
            with suppress(psutil.NoSuchProcess):
                getattr(process, action)()
        if action in ("kill", "terminate"):
            with suppress(subprocess.TimeoutExpired):
                self.running[name].wait(30)
            self.running[name].kill()
            self.running[name].stdin.close()
        if action == "terminate":
            shutil.rmtree(self.folder / name, ignore_errors=True)

    def undo(self, name: str, action: str) -> None:
        """Ends the fault that :meth:`inflict` has begun with ``action``."""
        if action == "disconnect":
            assert self.homes is not None
            self.homes.reconnect(name)
        elif action == "suspend":
            self.inflict(name, "resume")
        else:
            self.start(name)

    def measure(self, name: str) -> dict[str, float]:
        """Returns what a process's tree uses. Raises ``psutil.Error`` or ``OSError`` if a process or file has just gone."""
        tree = self.tree(name)
        return {
            "rss_mb": sum(one.memory_info().rss for one in tree) / 1e6,
            "descriptors": sum(getattr(one, "num_handles" if psutil.WINDOWS else "num_fds")() for one in tree),
            "threads": sum(one.num_threads() for one in tree),
            "disk_mb": sum(path.stat().st_size for path in (self.folder / name).rglob("*")) / 1e6,
        }
