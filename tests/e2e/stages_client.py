"""What the client of ``test_untrusted_stages.py`` does. Each call imports it anew (:meth:`~tests.e2e.machines.Machine.call`)."""

import asyncio
import json
from dataclasses import replace

import dcnr
from dcnr.base.limits import LIMITS
from dcnr.community.membership.names import name_of
from dcnr.devtools.bench import serve_load
from dcnr.devtools.bench.serve_latency import stage_memory
from dcnr.model.analysis import analyse
from dcnr.model.audit_memory import least_auditor_bytes
from dcnr.model.rewrite import SERVING, rewritten
from tests.e2e.pool_client import ADDRESS
from tests.waiting import until

TEMPLATE = "{% for m in messages %}{{ m.role }}: {{ m.content }}\n{% endfor %}assistant: "


def add_model(folder):
    """Returns the memory of a PNode that has room for a third of the model, and that of the auditor."""
    tiny = serve_load.model(dcnr.templates.llama(layers=9, dim=64, heads=2, vocab=300, context=256))
    model = dcnr.pretrained(folder) if folder else replace(tiny, chat_template=TEMPLATE)
    with dcnr.connect(ADDRESS) as net:
        net.promote(net.add_release(model, "base").id)
    least = least_auditor_bytes(rewritten(analyse(model.definition), SERVING), "int8", LIMITS)
    return stage_memory(model.definition, 3), 700 << 20 if folder else least


def nodes():
    with dcnr.connect(ADDRESS) as net:
        return {
            name_of(node): {
                "peer": node.descriptor.peer,
                "excluded": bool(node.distrust or node.quarantine),
                "quarantine": node.quarantine,
                "checked": node.responses_checked,
                "states": [state.state for state in node.servings],
            }
            for node in net.nodes()
        }


def stages():
    """Waits for a ready replica, and returns the names of its PNodes in order."""

    async def hosts():
        async with dcnr.AsyncClient(ADDRESS) as net, net.answers("current", audience="public") as answers:
            with answers.replicas.used():
                while not answers.replicas.ready:
                    await answers.replicas.changed(1)
                return answers.replicas.ready[0].peer, *answers.replicas.ready[0].later_stages

    peers, names = asyncio.run(hosts()), {node["peer"]: name for name, node in nodes().items()}
    return [names[peer] for peer in peers]


def evidence():
    with dcnr.connect(ADDRESS) as net:
        found = (json.loads(event.data) for event in net.events(follow=True) if event.kind == "answer_audited")
        return next(audit for audit in found if audit["evidence"])


def wait_until_all_serve():
    stages()
    until(lambda: all(node["states"] == ["ready"] for node in nodes().values()))
