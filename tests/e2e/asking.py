"""What ``test_tutorials.py`` calls on its machines: clients of the network that commands would use there."""

import asyncio
from contextlib import suppress

import dcnr
from dcnr.cli.connection import find_network
from dcnr.cli.show.nodes import node_state
from dcnr.client.inference import Answers
from dcnr.community.membership.names import name_of
from dcnr.errors import Unavailable
from dcnr.protocol.messages import Ask, Sampling
from tests.waiting import PAUSE_S, until


def wait_for_routes(count):
    """Waits until so many PNodes can be reached from elsewhere. Returns their names."""
    with dcnr.connect(find_network(None)) as net:

        def reachable():
            nodes = [node for node in net.nodes() if node.colour == "green"]
            return [
                name_of(node) for node in nodes if not all(a.startswith("near/") for a in node.descriptor.addresses)
            ]

        until(lambda: len(reachable()) == count)
        return reachable()


def wait_for_a_step(session):
    with dcnr.connect(find_network(None)) as net:
        run = net.session(session)
        before = run.info().step
        until(lambda: run.info().step > before)


def keep_loaded(model, count):
    """Has so many PNodes serve a model until this process ends. Untrusted machines cannot ask for that."""

    async def keep():
        async with (
            dcnr.AsyncClient(find_network(None)) as net,
            Answers(net, model, replicas=count, audience="public") as answers,
        ):
            with answers.replicas.used():
                await asyncio.Event().wait()

    asyncio.run(keep())


def ask_every_replica(model, count, network=None):
    """Has so many PNodes load a model, and asks each once, without the failover that would hide a missing route. Returns their tokens."""

    async def tokens(net, replica):
        ask = Ask(
            serving=replica.serving,
            token=replica.token,
            prompt=(40, 41),
            max_tokens=3,
            sampling=Sampling(temperature=0.0),
        )
        return [token async for part in net.data.answer(replica.addresses, ask) for token in part.tokens]

    async def ask_all():
        async with (
            dcnr.AsyncClient(find_network(network)) as net,
            Answers(net, model, replicas=count, audience="public") as answers,
        ):
            with answers.replicas.used():
                while len(answers.replicas.ready) < count:
                    await answers.replicas.changed(1.0)
                return await asyncio.gather(*(tokens(net, replica) for replica in answers.replicas.ready))

    return asyncio.run(ask_all())


def wait_for_a_step_of_all(session, count):
    """Waits for one step of a session in which so many PNodes have computed, while all of them can be reached."""
    with dcnr.connect(find_network(None)) as net:
        flops_at_step = {}

        def is_done():
            with suppress(Unavailable):
                run = net.session(session)
                step, nodes = run.info().step, net.nodes()
                if run.info().step == step:
                    flops = {name_of(node): node.computed_flops for node in nodes if node_state(node) == "green"}
                    before, flops_at_step[step] = flops_at_step.get(step - 1, {}), flops
                    return sum(flops[name] > before[name] for name in flops.keys() & before) == count
            return False

        until(is_done, longest_pause_s=PAUSE_S)
