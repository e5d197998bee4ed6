"""A community moves to a new server by a backup, with real processes and detached services.

The founder's laptop is behind a NAT, with a PNode and a standby. They know the server by the name ``club.test``.
"""

import asyncio
import json
import re
import shlex
import shutil

import pytest

from dcnr.protocol import messages as m
from dcnr.protocol.session.lineage import SUPERSEDED
from dcnr.protocol.session.standby import QUEUE
from dcnr.runtime.transport.grpc.client import OrchestratorClient
from tests.e2e import test_tutorials
from tests.e2e.club import JOIN, Gateway, wait_for_nodes, wait_for_standbys
from tests.waiting import until

world = test_tutorials.world
NAME = "club.test"


def report_domain():
    """Tells this machine's orchestrator of the domain name, as a gateway with a certificate does."""

    async def report():
        async with OrchestratorClient("127.0.0.1:50050") as client:
            await client.call(m.ReportDomain(state=m.DomainState(name=NAME, expires_unix_s=0.0)))

    asyncio.run(report())


def questions(gateway, key):
    return sorted(submission["example"]["prompt"][0]["content"] for submission in gateway.submissions(key))


@pytest.mark.trial
@pytest.mark.timeout(400)
def test_one_command_at_home_and_one_on_a_new_server(world):
    old, new = (world.machine(world.internet.host(name)) for name in ("old", "new"))
    _, laptop = world.home("router", "laptop")
    world.internet.resolve({NAME: [old.host.ipv4]})
    world.offer_model(old)
    for server in (old, new):
        server.hide_service_manager()
    founded = old.run("dcnr init --name 'Chess club' --founder Ana --no-compute --yes")
    ana = re.search(r"#key=(\S+)", founded.output)[1]
    invite = old.run(f"dcnr invite --trusted --address {NAME}:50050").output.strip()
    laptop.run(f"dcnr identity new --from {old.state / 'dcnr/client/key'}")
    laptop.start(f"{JOIN} --name laptop '{invite}'")
    standby = laptop.start(f"dcnr standby '{invite}'").shows("--add-standby")
    old.run(re.search(r"dcnr charter propose --add-standby \w+", standby.screen)[0])
    at_old, at_new, at_standby = (
        Gateway("old", old, laptop),
        Gateway("new", new, laptop),
        Gateway("own", laptop, laptop),
    )
    assert at_old.submit(ana, "Stored?")[0] == 200
    old.call(wait_for_standbys, 1)
    old.call(wait_for_nodes, "laptop")

    assert "is verified" in laptop.run("dcnr backup running.tar").output
    assert [path.name for path in laptop.folder.glob("*running*")] == ["running.tar"]

    for service in ("gateway", "orchestrator"):
        old.run(f"dcnr service stop {service}")
    until(lambda: at_standby.submit(ana, "Queued?")[0] == 200)
    made = laptop.run("dcnr backup club.tar")
    assert "The store does not answer" in made.screen
    standby.interrupt()  # The queue must come from the backup.
    shutil.rmtree(laptop.state / "dcnr/standby/store" / QUEUE)
    for name in shlex.split(re.search(r"scp (.*) USER@", made.output)[1]):
        shutil.copy(laptop.folder / name, new.folder)
    world.internet.resolve({NAME: [new.host.ipv4]})
    restored = new.run(re.search(r"dcnr init --restore .*", made.output)[0] + " --yes")
    assert "API keys" in restored.output
    assert f"dcnr nodes block {(old.state / 'dcnr/orchestrator/peer_id').read_text()}" in restored.screen

    laptop.start("dcnr standby")
    until(lambda: questions(at_new, ana) == ["Queued?", "Stored?"])
    new.call(wait_for_nodes, "laptop")
    assert json.loads(laptop.run("dcnr nodes --json").output)["operator"]
    until(lambda: at_new.ask(ana)[0] == 200)
    new.call(wait_for_standbys, 1)
    assert not (new.state / "dcnr/client/key").exists()
    assert not (new.folder / "club.tar.server-key").exists()

    # Without its services, the old server's home is like a copied one.
    shutil.rmtree(old.state / "dcnr/services")
    assert "runs again" in old.run("dcnr init").output
    marker = old.state / "dcnr/orchestrator/store" / SUPERSEDED
    old.call(report_domain)
    until(marker.exists)
    assert "a restored server has taken over" in marker.read_text()
