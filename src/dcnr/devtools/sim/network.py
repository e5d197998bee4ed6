"""Simulated links: FIFO order per priority class, breaks that lose the last messages, failed dials, and partitions between pairs.

Times are integer microseconds of the world's clock.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Any

from dcnr.devtools.sim.process import Process
from dcnr.devtools.sim.tensors import tensor_bytes
from dcnr.devtools.sim.timeline import Timeline
from dcnr.ids import PeerId
from dcnr.pnode.audit.misbehaving import announced
from dcnr.protocol.machine import Handle, Knock, Knocked, LinkDown, LinkUp, Received, TensorRef
from dcnr.protocol.messages import Refusal, Register, Registered, TensorFrame

_NEVER = math.inf


@dataclass(slots=True, eq=False)
class Link:
    """One stream between two processes, valid until either restarts. Directions are named by their sender."""

    dialler: Process
    acceptor: Process
    lives: tuple[int, int]
    cut_at: dict[PeerId, float] = field(default_factory=dict)
    """Per sender on a broken link, the time after which its messages no longer arrive."""
    last_arrival: dict[tuple[PeerId, int], int] = field(default_factory=dict)
    """Arrival time of a link's newest message per sender and priority class, so that later ones of that class do not overtake it."""

    def other(self, process: Process) -> Process:
        return self.acceptor if process is self.dialler else self.dialler


class Network:
    """All links of the world, and which processes can reach each other."""

    def __init__(self, world: Timeline, latency_us: tuple[int, int]) -> None:
        self._world = world
        self._latency_us = latency_us
        self._bases: dict[frozenset[str], int] = {}
        self._links: dict[Link, None] = {}
        self._cuts: set[frozenset[str]] = set()

    # --- reachability --------------------------------------------------------------------------------------

    def latency(self, a: str, b: str, size_bytes: int = 0) -> int:
        """Draw a one-way latency in microseconds: a base value per pair, an exponential tail, and the transfer time at 100 MB/s."""
        pair = frozenset((a, b))
        if pair not in self._bases:
            self._bases[pair] = self._world.random.randint(*self._latency_us)
        tail = self._world.random.expovariate(1.0) * 0.3 * self._bases[pair]
        return self._bases[pair] + int(tail) + size_bytes // 100

    def reachable(self, a: str, b: str) -> bool:
        return frozenset((a, b)) not in self._cuts

    def cut(self, a: Process, b: Process) -> None:
        """Partition two processes from each other until :meth:`heal`."""
        self._cuts.add(frozenset((a.name, b.name)))
        for link in [link for link in self._links if {link.dialler, link.acceptor} == {a, b}]:
            self.break_link(link, "cut", slow=self._world.random.random() < 0.3)

    def heal(self, a: Process, b: Process) -> None:
        self._cuts.discard(frozenset((a.name, b.name)))

    def links(self) -> list[Link]:
        return list(self._links)

    # --- frames --------------------------------------------------------------------------------------------

    def send(self, process: Process, peer: PeerId, message: Any) -> None:
        link = process.links.get(peer)
        if link is None:
            self._world.note(process, "no link", message)
            return
        priority, size = 0, 200
        value: Any = None
        handle: Handle | None = None
        if isinstance(message, TensorFrame):
            # The driver holds its own reference as long as it needs the bytes.
            handle = message.tensor.handle
            value = process.table.get(handle)
            process.table.hold(handle)
            priority, size = 1, tensor_bytes(message.tensor.shape, message.tensor.dtype)
        receiver = link.other(process)
        arrival = self._world.now_us + self.latency(process.name, receiver.name, size)
        arrival = max(arrival, link.last_arrival.get((process.peer, priority), 0) + 1)
        link.last_arrival[process.peer, priority] = arrival
        life = process.life

        def arrive() -> None:
            if handle is not None and process.life == life and process.machine is not None:
                process.table.release(handle)
            lost = arrival > link.cut_at.get(process.peer, _NEVER) or receiver.links.get(process.peer) is not link
            if lost:
                self._world.note(receiver, "lost", message)
            else:
                self._world.on(receiver, lambda: self._receive(receiver, process, life, message, value))

        self._world.at_us(arrival, arrive)

    def _receive(self, receiver: Process, sender: Process, life: int, message: Any, value: Any) -> None:
        incarnation = sender.incarnations[life]
        if isinstance(message, TensorFrame):
            assert receiver.machine is not None
            header = replace(message, tensor=replace(message.tensor, handle=Handle(0)))
            refusal = receiver.machine.check_frame(sender.peer, header)
            if refusal is not None:
                # The bytes are not kept, but the state machine receives the frame and answers.
                self._world.note(receiver, f"refuses: {refusal}", message)
                self._world.deliver(receiver, Received(peer=sender.peer, incarnation=incarnation, message=header))
                return
            tensor: TensorRef = receiver.table.tensor(
                value,
                f"received edge {message.edge} {message.direction.name} {message.step}/{message.microbatch}",
                message.tensor.shape,
                message.tensor.dtype,
                message.tensor.digest,
            )
            message = replace(message, tensor=tensor)
        self._world.deliver(receiver, Received(peer=sender.peer, incarnation=incarnation, message=message))

    # --- opening -------------------------------------------------------------------------------------------

    def dial(self, process: Process, peer: PeerId, addresses: tuple[str, ...]) -> None:
        world = self._world
        life = process.life

        def fail(reason: str, delay_us: int) -> None:
            world.post(delay_us, process, LinkDown(peer=peer, reason=reason, address=addresses[0]))

        target = next((p for a in addresses for p in world.processes if p.address == a), None)
        if target is None:
            fail("no such address", 1000)
            return
        delay = self.latency(process.name, target.name)

        def knock() -> None:
            if process.life != life:
                return
            if target.machine is None:
                fail("connection refused", delay)
            elif not self.reachable(process.name, target.name):
                fail("timed out", world.random.randint(500_000, 2_000_000))
            elif target.paused:
                wait()
            elif peer and target.peer != peer:
                fail(f"{target.address} is {target.peer}", delay)
            elif target.role == "orchestrator" and process.role != "orchestrator":
                self._register(process, life, target, fail)
            else:
                self._open(process, life, target, target.life, fail)

        def wait() -> None:
            """Wait for a paused target, which accepts the connection and responds if it resumes before the timeout."""
            waiting = True

            def settle(act: Callable[[], None]) -> None:
                nonlocal waiting
                if waiting:
                    waiting = False
                    act()

            world.on(target, partial(settle, knock))
            world.after(world.random.randint(2_000_000, 4_000_000), partial(settle, partial(fail, "timed out", 0)))

        world.after(delay, knock)

    def knock(self, process: Process, effect: Knock) -> None:
        """Probe a peer's port: that of a dead process refuses the connection; a paused or partitioned one stays silent."""
        world = self._world

        def answer() -> None:
            target = next((p for a in effect.addresses for p in world.processes if p.address == a), None)
            refused = target is not None and target.machine is None and self.reachable(process.name, target.name)
            world.deliver(process, Knocked(peer=effect.peer, incarnation=effect.incarnation, refused=refused))

        world.after(self._latency_us[1], answer, process)

    def _register(self, process: Process, life: int, target: Process, fail: Any) -> None:
        """Simulate the unary ``Register`` call that precedes a link to an orchestrator."""
        world = self._world
        message = Register(
            descriptor=process.descriptor,
            capabilities=announced(process.capabilities, (process.misbehave,)),
            secret=process.secret,
        )
        answered = [False]
        target_life = target.life

        def reply(answer: Any, last: bool) -> None:
            if answered[0] or process.life != life:
                return
            answered[0] = True
            if isinstance(answer, Registered):
                self._open(process, life, target, target_life, fail)
            else:
                reason = answer.reason if isinstance(answer, Refusal) else f"unexpected answer {answer!r:.100}"
                fail(reason, self.latency(process.name, target.name))

        def timed_out() -> None:
            if not answered[0] and process.life == life:
                answered[0] = True
                fail("no answer to Register", 0)

        world.request(target, message, reply, local=process.local)
        world.after(3_000_000, timed_out)

    def _open(self, dialler: Process, life: int, acceptor: Process, acceptor_life: int, fail: Any) -> None:
        world = self._world
        first = self.latency(dialler.name, acceptor.name)
        second = first + self.latency(dialler.name, acceptor.name)

        def possible() -> bool:
            return (
                dialler.life == life
                and acceptor.life == acceptor_life
                and acceptor.machine is not None
                and dialler.machine is not None
                and self.reachable(dialler.name, acceptor.name)
            )

        link = Link(dialler=dialler, acceptor=acceptor, lives=(life, acceptor_life))

        def lost(delay_us: int) -> None:
            """Report the dial as failed, unless another dial has opened a link meanwhile."""
            if dialler.life == life and dialler.machine is not None and acceptor.peer not in dialler.links:
                fail("connection lost", delay_us)

        def at_acceptor() -> None:
            if not possible():
                lost(first)
                return
            old = acceptor.links.get(dialler.peer)
            crossed = old is not None and old.lives == link.lives and old is dialler.links.get(acceptor.peer)
            if old is not None and crossed and (old.dialler is dialler or old.dialler.peer < dialler.peer):
                # Both ends hold an open link already: of two crossed dials the lower peer id's stays.
                world.note(dialler, "crossed dial dropped", acceptor.name)
                return
            self.close(acceptor, dialler.peer, "replaced by a newer link")
            self._links[link] = None
            acceptor.links[dialler.peer] = link
            link.last_arrival[acceptor.peer, 0] = link.last_arrival[acceptor.peer, 1] = world.now_us + second - first
            world.notify(acceptor, link_up(dialler, life))
            world.at_us(world.now_us + second - first, at_dialler)

        def at_dialler() -> None:
            if link not in self._links or acceptor.links.get(dialler.peer) is not link:
                lost(0)
                return
            if not possible():
                self.break_link(link, "connection lost")
                lost(0)
                return
            self.close(dialler, acceptor.peer, "replaced by a newer link")
            dialler.links[acceptor.peer] = link
            world.notify(dialler, link_up(acceptor, acceptor_life))

        world.at_us(world.now_us + first, at_acceptor)

    # --- closing -------------------------------------------------------------------------------------------

    def close(self, process: Process, peer: PeerId, reason: str, reason_code: str = "") -> None:
        """Close a process's end of its link to ``peer``, if it has one. The other end notices it by :meth:`break_link`."""
        if (link := process.links.get(peer)) is not None:
            self._close_end(link, process, reason, reason_code)
            self.break_link(link, reason, reason_code=reason_code)

    def _close_end(self, link: Link, process: Process, reason: str, reason_code: str = "") -> None:
        peer = link.other(process).peer
        if process.links.get(peer) is link:
            del process.links[peer]
            self._world.notify(process, LinkDown(peer=peer, reason=reason, reason_code=reason_code))

    def break_link(
        self, link: Link, reason: str, slow: bool = False, flush: bool = False, reason_code: str = ""
    ) -> None:
        """Break a link. Each direction loses later messages from its own moment on, and each end notices it at its own time.

        ``slow``: one end only notices seconds later. ``flush``: what was sent before still arrives.
        """
        if link not in self._links:
            return
        del self._links[link]
        world = self._world
        ends = (link.dialler, link.acceptor)
        slow_end = world.random.randrange(2)
        for position, process in enumerate(ends):
            other = link.other(process)
            cut = world.now_us + world.random.randint(0, 2 * self._latency_us[1])
            if flush:
                cut = max([cut, *(t for (p, _), t in link.last_arrival.items() if p == other.peer)])
            link.cut_at[other.peer] = cut
            noticed_us = cut + world.random.randint(0, 50_000)
            if slow and position == slow_end:
                noticed_us += world.random.randint(500_000, 4_000_000)
            world.at_us(noticed_us, partial(self._close_end, link, process, reason, reason_code))

    def died(self, process: Process, slow: bool, flush: bool) -> None:
        """Close all links of a process that has ended. With ``slow``, its peers notice it later."""
        process.links.clear()
        for link in self.links():
            if process in (link.dialler, link.acceptor):
                self.break_link(link, "peer closed the connection", slow=slow, flush=flush)


def link_up(other: Process, life: int) -> LinkUp:
    role, incarnation = other.role, other.incarnations[life]
    return LinkUp(
        peer=other.peer,
        incarnation=incarnation,
        role=role,
        address=other.address,
    )
