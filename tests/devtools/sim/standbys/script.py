"""The seeds with standbys: people use a community whose founder and standbys fail, are partitioned, sleep, and take over."""

from __future__ import annotations

import asyncio
import itertools
import json
from collections import Counter
from collections.abc import Awaitable, Callable, Sequence
from contextlib import aclosing, suppress
from dataclasses import replace
from functools import partial
from typing import Any

from dcnr.community.people.directory import key_sha256
from dcnr.community.trust.readers import PUBLIC_DATA
from dcnr.community.trust.takeover import takeover_charter
from dcnr.devtools.sim import Patch, SeedResult, community, releases
from dcnr.devtools.sim.patching import load
from dcnr.devtools.sim.process import Process
from dcnr.devtools.sim.run import _garbage_at_the_end
from dcnr.devtools.sim.timeline import trace_line
from dcnr.devtools.sim.violation import Violation
from dcnr.documents.content.passages import DocumentText, Passage
from dcnr.errors import DCNRError, Refused, Unreachable
from dcnr.ids import sha256_of
from dcnr.protocol import messages as m
from dcnr.protocol.machine import Tick
from dcnr.protocol.session.lineage import SUPERSEDED
from dcnr.protocol.session.standby import QUEUE
from tests.devtools.sim.standbys.checker import StandbyChecker
from tests.devtools.sim.standbys.durability import (
    PERSON,
    REVOCATION,
    SUBMISSION,
    WITHDRAWAL,
    Acknowledged,
    replaced_key,
)
from tests.devtools.sim.standbys.loop import ProcessLoop, elapse
from tests.devtools.sim.standbys.site import Connection, Site
from tests.devtools.sim.standbys.world import BOUND_S, PEOPLE, StandbyWorld

S = 1_000_000
DAY_S = 86_400
TROUBLE_S = 22
"""Time within which all requests and faults begin. It is also the longest duration of a fault."""
SETTLE_S = 120
SERVE_S = 45
"""Time for a replica and its replacement, each of which takes up to 5 s to load."""


class Script:
    """Draws what people do and which faults happen, and checks that the community settles when all have ended."""

    def __init__(self, world: StandbyWorld) -> None:
        self.world, self.draw, self.checker = world, world.random, StandbyChecker(world)
        self.counts: Counter[str] = Counter()
        self._keys = {name: [name] for name in PEOPLE}
        """All keys that each person has had, the newest last."""
        self._numbers = itertools.count()

    async def start(self) -> None:
        """Starts all processes, and waits until every standby has a copy."""
        for process in self.world.processes:
            self.world.launch(process)
        while not all(site.machine and site.standby.age_s >= 0 for site in self.world.sites[1:]):
            await elapse(1)

    async def run(self) -> None:
        await self.start()
        draw = self.draw
        uses = (
            self._submit,
            self._use_keys,
            self._revoke,
            self._promote,
            self.chat,
            self._add_person,
            self._add_document,
        )
        faults = (
            self._fail,
            self._part,
            self._take_over,
            self._night,
            self._lose,
            self._roll_back,
            self._hand_over,
            self._stale_takeover,
        )
        acts = draw.choices(uses, (16, 10, 3, 2, 1, 2, 3), k=draw.randint(15, 35))
        acts += draw.choices(faults, (5, 3, 2, 2, 1, 1, 1, 3), k=draw.randint(2, 9))
        await asyncio.gather(*map(self._later, acts))
        store = await self.settled()
        if (known := self.world.communities[store].charters).fork:
            self.counts["forks"] += 1
            ending = takeover_charter(known, store.signer.key.hex(), 0).to_bytes()
            await self._call(store, m.PublishCharter(charters=(*known.envelopes, ending)))
            store = await self.settled()
        await self._recover(store)
        await self._serve_without(store)

    async def _recover(self, store: Site) -> None:
        """Starts the replaced stores, lets a governor accept everything, and checks that no write is missing."""
        durability = self.checker.durability
        replaced = [site for site in self.world.sites if site.ended and site.disk.objects]
        for site in replaced * min(len(replaced), 2):  # One may deliver the withdrawal of another's text.
            self.counts["hand-overs"] += bool(await self._hand_over(site))
        await self.settled()
        durability.check(store, (SUBMISSION, WITHDRAWAL, REVOCATION))
        waiting = (await self._call(store, m.ListSetAside())).decisions
        self.counts["accepted decisions"] += len(waiting)
        await self._call(store, m.AcceptSetAside(numbers=tuple(decision.number for decision in waiting)))
        durability.check(store, (PERSON, REVOCATION))
        standbys = [site for site in self.world.sites if site.follower and site.follower.link]
        await asyncio.gather(*(self._confirmed(store, site, "people") for site in standbys))
        durability.check_erased([store, *standbys, *replaced])

    async def _later(
        self, act: Callable[[Site], Awaitable[object]], within_s: float = TROUBLE_S, site: Site | None = None
    ) -> None:
        await elapse(self.draw.uniform(0, within_s))
        with suppress(DCNRError):
            await act(site or self.draw.choice(self.world.sites))

    async def _call(self, site: Site, message: m.Message) -> Any:
        """Makes a call as the gateway of a site does, or a command on its machine."""
        return await Connection(site, site).call(message, 12)

    def _stores(self) -> list[Site]:
        return [site for site in self.world.sites if site.follower is None and not site.ended]

    # --- people ---------------------------------------------------------------------------------------------

    async def _submit(self, site: Site) -> None:
        """Submits an example, also at a second gateway as after a lost reply, and perhaps withdraws it at any."""
        name, draw = self.draw.choice(list(self._keys)), self.draw
        text, id = f"answer {draw.getrandbits(40)} of {name}", ""
        example = json.dumps({"prompt": [{"role": "user", "content": "?"}], "chosen": text}).encode()
        submit = m.SubmitExamples(key=self._keys[name][-1], examples=(example,))
        for gateway in (site, draw.choice(self.world.sites))[: draw.randint(1, 2)]:
            with suppress(DCNRError):
                reply = json.loads((await self._write(gateway, submit, SUBMISSION, text)).json)
                (id,) = reply["submissions"]
                self.counts["queued submissions"] += reply.get("waiting", False)
        if id and draw.random() < 0.3:
            await elapse(draw.uniform(0, 10))
            self.checker.durability.optional.add(text)
            withdraw = m.WithdrawExamples(key=self._keys[name][-1], submissions=(id,))
            reply = json.loads((await self._write(draw.choice(self.world.sites), withdraw, WITHDRAWAL, text)).json)
            self.counts["queued withdrawals"] += reply.get("waiting", False)

    async def _write(self, site: Site, message: m.Message, kind: str, subject: str | Callable[[], str]) -> Any:
        """Makes a call, and tells the checker of its acknowledgment."""
        disks = {site.name, site.store}
        reply = await self._call(site, message)
        self.counts["writes on one machine" if reply.single_copy else "writes on two disks"] += 1
        write = Acknowledged(
            kind=kind,
            subject=subject if isinstance(subject, str) else subject(),
            single_copy=reply.single_copy,
            disks=frozenset({*disks, site.store}),
        )
        self.checker.durability.acknowledged(write)
        return reply

    async def _add_person(self, site: Site) -> None:
        site, name = self.draw.choice(self._stores() or [site]), f"p{next(self._numbers):02d}"
        await self._write(site, m.ChangePerson(action="add", name=name, key_sha256=key_sha256(name)), PERSON, name)
        self._keys[name] = [name]

    async def _add_document(self, site: Site) -> None:
        """Adds a producer's document, and perhaps further editions. Each replaces the one before, which stays in the history."""
        name, former = f"{next(self._numbers)}.md", ""
        for _ in range(self.draw.randint(1, 3)):
            site, text = self.draw.choice(self._stores() or [site]), f"answer {self.draw.getrandbits(40)} of doc"
            passage = Passage(title="", heading="", page=0, text=text)
            document = DocumentText(name=name, title="", source_sha256=text[7:-7], passages=(passage,))
            reply = await self._write(site, m.AddDocument(text=document.to_bytes(), replaces=former), SUBMISSION, text)
            former = json.loads(reply.json)["id"]
            await elapse(self.draw.uniform(0, 10))

    async def _use_keys(self, site: Site) -> None:
        for key in [key for keys in self._keys.values() for key in keys]:
            refuses = self.checker.must_refuse(site, key, asked_s := self.world.unix_s)
            try:
                profile = json.loads((await self._call(site, m.GetProfile(key=key))).json)
            except Refused:
                self.counts["refused keys"] += 1
                continue
            except Unreachable as error:
                self.counts["expiries"] += "older than" in str(error)
                self.counts["unknown ages"] += "set back" in str(error)
                return
            if refuses:
                raise Violation("KeyStops", f"{site.name} accepts the revoked key {key}")
            if profile.get("waits_for") and asked_s > site.listed_unix_s + BOUND_S:
                raise Violation("CopyExpires", f"{site.name} serves from a copy that is older than the bound")

    async def _revoke(self, site: Site) -> None:
        name, action = self.draw.choice(list(self._keys)), self.draw.choice(("remove", "renew", "renew"))
        site, new = self.draw.choice(self._stores() or [site]), str(self.draw.random())
        if action == "remove":
            self.checker.durability.optional.add(name)
        replaced = partial(replaced_key, site.disk.objects, name, new if action == "renew" else "")
        await self._write(
            site, m.ChangePerson(action=action, name=name, key_sha256=key_sha256(new)), REVOCATION, replaced
        )
        self._keys[name].append(new)
        # After a takeover or a rollback, this store may not know the newest key.
        old = next((key for key in self._keys[name] if key_sha256(key) == replaced()), "")
        _, _, confirmed = self.checker.revoked[old] = site.name, self.world.unix_s, set()
        status = await self._call(site, m.GetStatus(mirrored="people"))
        confirmed.update(state.peer for state in status.standbys if state.confirmed)

    async def _promote(self, site: Site) -> None:
        site, release = self.draw.choice(self._stores() or [site]), self.draw.choice(releases.SERVED)
        await self._call(site, m.PromoteSession(session="", step=0, release=release))

    def _replicas(self, site: Site) -> aclosing[Any]:
        return aclosing(Connection(site, site).stream(m.FollowReplicas(target="current", privacies=(PUBLIC_DATA,))))

    async def chat(self, site: Site) -> None:
        """Subscribes to the replicas of ``current`` for a time, as a gateway does."""
        with suppress(TimeoutError):
            async with asyncio.timeout(10), self._replicas(site) as updates:
                async for _ in updates:
                    pass

    # --- faults ---------------------------------------------------------------------------------------------

    async def _fail(self, site: Site) -> None:
        process = self.draw.choice((site, site, self.world.sites[0], self.draw.choice(self.world.processes)))
        await self._strike(process, self.draw.choice(("kills", "freezes", "sleeps")))

    async def _strike(self, process: Process, kind: str) -> None:
        """Kills a process, freezes it, or lets its machine sleep, for a time."""
        world, seconds = self.world, self.draw.uniform(0.1, TROUBLE_S)
        if process.machine is None or process.paused:
            return
        self.counts[kind] += 1
        self._set_clock(process)
        if kind == "kills":
            world.stop(process, "killed")
            await elapse(seconds)
            self._set_clock(process)
            world.launch(process)
            return
        world.pause(process)
        await elapse(seconds)
        if kind == "sleeps" and process.paused:
            process.slept_us += int(seconds * S)
            process.clock_us -= int(seconds * S)
        world.unpause(process)

    def _set_clock(self, process: Process) -> None:
        """May set a standby's wall clock by a day. Two changes would hide time from any program: one of less than a downtime, and one
        backward between a sleep and the process's next look at the clock."""
        if isinstance(process, Site) and process.follower is not None and self.draw.random() < 0.3:
            step_s = self.draw.choice((-DAY_S, DAY_S))
            if step_s < 0 and process.machine is not None and process.night_seen_s != self.world.night_s:
                return
            self.counts["set clocks"] += 1
            process.clock_error_s += step_s
            self.world.notify(process, Tick())

    async def _part(self, site: Site) -> None:
        """Cuts a site off from some or all other processes."""
        await self._cut(site, [one for one in self.world.processes if one is not site and self.draw.random() < 0.8])

    async def _cut(self, site: Site, others: Sequence[Process]) -> None:
        self.counts["partitions"] += 1
        for other in others:
            self.world.network.cut(site, other)
        await elapse(self.draw.uniform(1, TROUBLE_S))
        for other in others:
            self.world.network.heal(site, other)

    async def _night(self, site: Site) -> None:
        """Lets all machines sleep for about the staleness bound. The store's may not wake up with the others."""
        self.world.night_s += BOUND_S + self.draw.uniform(-20, 10)
        striking = (self._strike(store, "kills") for store in self._stores() if self.draw.random() < 0.5)
        await asyncio.gather(*striking, self._later(self._use_keys), self._use_keys(site))

    async def _take_over(self, site: Site) -> None:
        """Lets one standby try to take over, or two at once, which may be cut off from each other. The store may be deleted before."""
        world, draw = self.world, self.draw
        heirs, wait_s = draw.sample(world.sites[1:], draw.randint(1, 2)), draw.uniform(0, 8)
        self.counts["attempts of two"] += len(heirs) - 1
        if draw.random() < 0.5:
            await self._lose(world.sites[0])
        cuts = [self._cut(heirs[0], heirs[1:])] if heirs[1:] and draw.random() < 0.5 else []
        await asyncio.gather(*cuts, *(self.try_takeover(heir, wait_s + draw.uniform(0, 0.3)) for heir in heirs))

    async def _stale_takeover(self, site: Site) -> None:
        """Cuts a standby off while people write, and lets it take over without the others. The store may be deleted before."""
        world, draw = self.world, self.draw
        heir = draw.choice(world.sites[1:])
        others = [other for other in world.sites if other is not heir]
        for other in others:
            world.network.cut(heir, other)
        writes = draw.choices((self._submit, self._revoke, self._add_person, self._add_document), (4, 1, 1, 1), k=5)
        await asyncio.gather(*(self._later(write, 4, world.sites[0]) for write in writes))
        if draw.random() < 0.7:
            await self._lose(world.sites[0])
        await self.try_takeover(heir)
        for other in others:
            world.network.heal(heir, other)

    async def _lose(self, site: Site) -> None:
        """Deletes a site's disk for good, unless another has been lost."""
        if not self.checker.durability.lost:
            self.counts["deleted stores" if site.follower is None else "deleted standbys"] += 1
            self.world.stop(site, "its disk is deleted")
            site.ended, site.follower, self.checker.durability.lost = True, None, site.name
            await elapse(1)  # Writes that are under way land first.
            self.checker.durability.lose(site, {})

    async def _roll_back(self, site: Site) -> None:
        """Copies the founder's disk, and later restores it from that copy."""
        founder, durability = self.world.sites[0], self.checker.durability
        backup = dict(founder.disk.objects)
        await elapse(self.draw.uniform(0, TROUBLE_S / 2))
        if not durability.lost and not founder.ended:
            self.counts["rollbacks of a disk"] += 1
            self.world.stop(founder, "its disk is restored from a backup")
            founder.ended, durability.lost = True, founder.name
            await elapse(1)
            durability.lose(founder, backup)
            founder.ended = False
            self.world.launch(founder)

    async def _hand_over(self, site: Site) -> int:
        """Starts a replaced store, which delivers what the newest one lacks."""
        if not site.ended or SUPERSEDED not in site.disk.objects or not (stores := self._stores()):
            return 0
        return await self.world.machines.standby.hand_over.hand_over(site.port, Connection(site, stores[-1]).call)

    async def try_takeover(self, site: Site, wait_s: float = 0.0) -> None:
        await elapse(wait_s)
        with suppress(DCNRError):
            check = m.TakeOver(catch_up=self.draw.random() < 0.7)
            known = community.knowing((await self._call(site, check)).charters).charters
            charter = takeover_charter(known, site.signer.key.hex(), site.unix_s())
            await self._call(site, replace(check, charters=(*known.envelopes, charter.to_bytes())))
            self.counts["takeovers"] += 1
            if self.draw.random() < 0.2:  # It is killed while it makes its mirror a store.
                self.world.after(self.draw.randint(S // 6, S // 4), partial(self.world.launch, site))

    # --- the end --------------------------------------------------------------------------------------------

    async def settled(self) -> Site:
        """Waits until one store goes on, and all standbys follow it or say why not. Returns that store."""
        calm = 0
        for second in range(SETTLE_S):
            await elapse(1)
            stores, standbys = self._stores(), [site for site in self.world.sites if site.follower]
            if not stores and standbys and (not self.counts["takeovers"] or second > SETTLE_S / 4):
                await self.try_takeover(self.draw.choice(standbys))
            lagging = [site.name for site in (*standbys, *stores) if len(stores) != 1 or self._lags(site, stores[0])]
            calm = 0 if lagging or not stores else calm + 1
            if calm == 2:
                return stores[0]
        invariant = "OneStore" if len(stores) > 1 else "LiveAndCalm"
        raise Violation(invariant, f"the stores are {[site.name for site in stores]}, and {lagging} have not settled")

    def _lags(self, site: Site, store: Site) -> bool:
        follower = site.follower
        if follower and (follower.diverged or (follower.foreign and self.world.communities[store].charters.fork)):
            return not follower.state().problem
        if site.machine is None or site.store != store.name or site.disk.listed(QUEUE):
            return True
        if follower is None:
            return not site.machine.ready
        return follower.link is None or bool(site.standby.stale) or site.standby.age_s > BOUND_S - SETTLE_S

    async def _serve_without(self, store: Site) -> None:
        """Checks that a standby serves without the store: it knows a new key, places a replica of ``current``, and replaces it."""
        world, standbys = self.world, [site for site in self.world.sites if site.follower and site.follower.link]
        self.counts["stuck standbys"] = sum(bool(site.follower and site.follower.diverged) for site in world.sites)
        if not standbys:
            return
        site = self.draw.choice(standbys)
        await self._call(store, m.ChangePerson(action="add", name="last", key_sha256=key_sha256("last")))
        await asyncio.gather(*(self._confirmed(store, site, part) for part in ("people", "current")))
        current = sha256_of((await self._call(store, m.ListReleases(name="current"))).releases[0].description)
        world.stop(store, "killed")
        await self._call(site, m.GetProfile(key="last"))
        await self.replace_replica(site, current)

    async def _confirmed(self, store: Site, site: Site, part: str) -> None:
        """Waits until a standby confirms a part of the store. The store does not wait for one that has only just woken up."""
        for _ in range(3):
            status = await self._call(store, m.GetStatus(mirrored=part))
            if any(state.confirmed for state in status.standbys if state.peer == site.peer):
                return
            await elapse(self.world.limits.standby_silence_s)
        raise Violation("LiveAndCalm", f"{site.name} does not confirm {part}")

    async def replace_replica(self, site: Site, release: str = "") -> None:
        """Waits at a site for a replica of ``current``, which must be ``release`` if that is given, kills it, and waits for another."""
        killed = None
        with suppress(TimeoutError):
            async with asyncio.timeout(SERVE_S), self._replicas(site) as updates:
                async for update in updates:
                    for replica in update.replicas if release in ("", update.release) else ():
                        if replica.state == "ready" and killed not in (None, replica.peer):
                            return
                        if replica.state == "ready":
                            self.world.stop(self.world.by_peer[killed := replica.peer], "killed")
        raise Violation("LiveAndCalm", f"{site.name} has no replica of the current release")


def run_standbys(
    seed: int,
    patches: Sequence[Patch] = (),
    trace: bool = False,
    course: Callable[[Script], Awaitable[None]] = Script.run,
) -> SeedResult:
    """Runs a seed until its end or the first violation. Its ``stats`` count what has happened. ``course`` replaces the drawn one."""
    with _garbage_at_the_end():
        world = StandbyWorld(seed, load(tuple(patches)), trace)
        script, violation = Script(world), None
        loop = ProcessLoop(world, Site(world, "people"))
        task = loop.create_task(course(script))
        try:
            world.run(lambda: 1_000 * S, task.done)
            task.result()
        except Violation as error:
            violation = error
        except DCNRError as error:
            violation = Violation("LiveAndCalm", f"the settled community does not serve: {error!r}")
        result = SeedResult(
            seed=seed,
            violation=str(world.blame(None, violation)) if violation else "",
            trace_digest=world.trace_digest(),
            trace=tuple(map(trace_line, world.lines)) if violation or trace else (),
            stats=script.counts + Counter(events=world.handled),
        )
        loop.end()
        for process in world.processes:
            world.stop(process, "the run is over")
        world.run(lambda: world.now_us, lambda: False)  # Lets the canceled tasks end.
        return result
