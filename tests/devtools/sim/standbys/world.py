"""The world of a community with standbys, in which every process has its own knowledge of the charter. It does not train."""

from __future__ import annotations

import json
from dataclasses import replace
from functools import partial
from typing import Any

from dcnr.base.limits import LIMITS, STORE_FORMAT
from dcnr.community.membership.community import COMMUNITY, recall
from dcnr.community.people.directory import Directory, key_sha256
from dcnr.community.people.log import SNAPSHOTS
from dcnr.community.trust.charter import read_charter
from dcnr.community.trust.store_keys import charter_key
from dcnr.devtools.sim import community, releases
from dcnr.devtools.sim.driver import Conditions
from dcnr.devtools.sim.network import link_up
from dcnr.devtools.sim.patching import Machines
from dcnr.devtools.sim.process import Process, Reply, StartArguments
from dcnr.devtools.sim.run import capabilities_of
from dcnr.devtools.sim.store import DataService, Store, StoreEffects
from dcnr.devtools.sim.violation import Violation
from dcnr.devtools.sim.world import World
from dcnr.errors import Refused
from dcnr.pnode.continuation import CONTINUATION
from dcnr.protocol import machine as e
from dcnr.protocol.session.lineage import IDENTITY_KEY
from dcnr.protocol.session.standby import PREFIX
from tests.devtools.sim.standbys.loop import ProcessLoop
from tests.devtools.sim.standbys.site import Site

BOUND_S = 3600
"""The staleness bound of the simulated charter."""
PEOPLE = ("ida", "jan", "kim")
"""The names of the people, which are also their first keys."""
_LIMITS = replace(
    LIMITS,
    heartbeat_interval_s=6.0,
    red_after_s=15.0,
    lease_s=30.0,
    gossip_interval_s=10.0,
    redial_first_s=0.5,
    redial_most_s=4.0,
    home_scan_s=60.0,
    draw_look_s=10.0,
    community_interval_s=10.0,
    mirror_interval_s=10.0,
    standby_interval_s=8.0,
    standby_report_s=3.0,
)
"""Whatever recurs is rarer than in reality, because it would take most of the time."""


class StandbyWorld(World):
    """A founder, two or three standbys and two PNodes. The founder's store has two releases and :data:`PEOPLE`."""

    def __init__(self, seed: int, machines: Machines, trace: bool) -> None:
        conditions = Conditions(limits=_LIMITS, latency_us=(200, 40_000), store_delay_us=(0, 0))
        super().__init__(conditions, seed=seed, oracles=(), planner=id, columns={}, disks_fail=False, trace=trace)
        self.machines, self.night_s = machines, 0.0
        """``night_s``: time for which all machines have slept, so that only their wall clocks have advanced."""
        self.sites = [Site(self, name) for name in ("founder", "anna", "ben", "cleo")[: self.random.choice((3, 3, 4))]]
        founder, *standbys = (site.signer.key.hex() for site in self.sites)
        first = replace(read_charter(community.CHARTER), orchestrators=(founder,), standbys=tuple(standbys))
        charter = replace(first, standby_hours=BOUND_S // 3600).to_bytes()
        self._sides: dict[Process, tuple[Store, StoreEffects, DataService]] = {}
        for site in self.sites:
            self.add(site)
            site.disk.objects[IDENTITY_KEY] = json.dumps({"format": STORE_FORMAT, "id": site.name}).encode()
            data = DataService(self, site.disk, self.network, {}, self.liveness.on_snapshot_held)
            self._sides[site] = site.disk, StoreEffects(self, site.disk), data
        for name in ("pnode-1", "pnode-2"):
            self.spawn("pnode", name, capabilities_of(name, "1" * 64, 1 << 32, 1.0), self._pnode)
        self.communities = {process: community.knowing((charter,)) for process in self.processes}
        objects = self.sites[0].disk.objects
        objects |= releases.served(1) | {charter_key(1): charter}
        for number, name in enumerate(PEOPLE, 1):
            objects[Directory.key(number)] = json.dumps(Directory().add(name, key_sha256(name), 0.0)).encode()

    @property
    def unix_s(self) -> float:
        return 1e9 + self.night_s + self.now_us / 1e6

    def member(self, process: Process, start: StartArguments) -> dict[str, Any]:
        signer = community.signer_of(process.name)
        return community.identity(start, process.role, signer, self.communities[process], process.home)

    def _pnode(self, start: StartArguments) -> Any:
        pnode = self.by_peer[start.peer]
        bootstrap = recall(pnode.home[COMMUNITY]).addresses if COMMUNITY in pnode.home else (self.sites[0].address,)
        options = start.for_pnode() | self.member(pnode, start) | {"continuation": pnode.home.get(CONTINUATION)}
        return self.machines.pnode(bootstrap=bootstrap, limits=self.limits, secret=start.secret, **options)

    def launch(self, process: Process) -> None:
        """Starts or restarts a process, which remembers the charters that it knew."""
        self.stop(process, "killed")
        self.communities[process] = community.knowing(self.communities[process].charters.envelopes)
        if not isinstance(process, Site):
            self.start(process)
        elif not process.ended:
            process.loop.create_task(process.run())

    def stop(self, process: Process, reason: str, slow: bool = False, flush: bool = False) -> None:
        super().stop(process, reason, slow, flush)
        if isinstance(process, Site):
            process.loop.end()
            process.loop = ProcessLoop(self, process)

    def request(self, process: Any, message: Any, reply: Reply, *, local: bool = False) -> int:
        async def call() -> None:
            self.after(0, partial(reply, await process.calls.call(message), True))

        process.loop.create_task(call())
        return 0

    def _perform(self, process: Process, effect: e.Effect) -> None:
        self._check_read_only(process, effect)
        if (site := self.by_peer.get(getattr(effect, "peer", process.peer))) in self._sides:
            self.store, self._store_effects, self.data = self._sides[site]
        match effect, process:
            case e.Respond() as respond, Site() as site:
                site.clients.respond(respond.id, respond.message, respond.last)
            case e.StoreGet(id=id, key=key), Site(follower=object(served=served)) if key in served.release_log:
                self.post(100, process, e.StoreGot(id=id, data=served.release_log[key]))
            case e.Dial() as dial, _ if outcome := self._handshake(process, dial):
                self.post(0, process, outcome)
            case e.Exit(), Site() as site:
                site.ended = True
                super()._perform(process, effect)
            case _:
                super()._perform(process, effect)

    def _check_read_only(self, process: Process, effect: e.Effect) -> None:
        is_standby = isinstance(process, Site) and process.standby is not None
        if isinstance(effect, e.StoreCreate | e.StoreHint | e.StoreDelete) and is_standby:
            for key in effect.keys if isinstance(effect, e.StoreDelete) else (effect.key,):
                if not key.startswith((PREFIX, SNAPSHOTS)):
                    raise Violation("ReadOnly", f"a standby writes {key}")

    def _handshake(self, process: Process, dial: e.Dial) -> e.Event | None:
        """Authenticates both ends of a dial, by which the dialer learns charters. Returns its outcome, unless a new link is needed."""
        server = next(one for one in self.processes if one.address in dial.addresses)
        try:
            if isinstance(process, Site) and not isinstance(server, Site):
                raise Refused("PNodes are behind NATs")
            if isinstance(server, Site) and server.machine and not server.paused:
                if server.peer in process.links:
                    return link_up(server, server.life)  # As the real driver does.
                if self.network.reachable(process.name, server.name):
                    server.introduce(self.communities[process])
                    if isinstance(process, Site):
                        server.admit(process, "Link")
        except Refused as error:
            return e.LinkDown(peer=dial.peer, reason=str(error), address=server.address)
        return None
