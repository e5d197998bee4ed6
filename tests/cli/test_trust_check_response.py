"""``dcnr trust check`` of a split model's wrong response, whose weights are too large to be stored with the evidence."""

import json
from dataclasses import replace

import pytest

from dcnr.cli.verification.evidence import _compare_response
from dcnr.community.membership.identity import peer_of
from dcnr.community.trust.evidence import description_key
from dcnr.community.trust.responses import WrongResponse
from dcnr.errors import NotFound
from dcnr.model.recipe.dataset import tokenizer_key
from dcnr.protocol.session.release import weights_key
from tests.client.test_evidence import Storing
from tests.community.trust.test_responses import AUDITOR, signed
from tests.numerics.test_evidence import check
from tests.orchestrator.test_evidence import Office
from tests.pnode.workers.test_auditor import ASKS, DIGITS, HOSTS, KEYS, TOKENIZER, Model


class Network(Storing):
    def __init__(self, objects):
        super().__init__(0)
        self.stored = objects

    async def get_evidence(self, name):
        return self.stored[description_key(name)]

    async def get_dataset_object(self, key):
        if key not in self.stored:
            raise NotFound(key)
        return self.stored[key]


@pytest.mark.trial
async def test_the_wrong_stage_is_named_with_the_weights_of_the_release(tmp_path):
    model = Model("merged adapter", tmp_path)
    (response,) = model.responses(ASKS[1:2], liar=1)
    audit = replace(*model.audited(response), peer=peer_of(AUDITOR.key))
    evidence = WrongResponse(
        receipt=signed(response, KEYS[0]),
        auditors=(signed(audit, AUDITOR),),
        definition=model.definition,
        rewrites=model.trained.rewrites,
        precision="int8",
        states=model.states,
    )
    objects = {weights_key(model.states[vnode]): data for vnode, data in model.objects.items()}
    objects[tokenizer_key(DIGITS.tokenizer)] = TOKENIZER
    office = Office(objects, evidence_bytes=100)
    id = office.archive.keep_answer(evidence, 101, lambda id, stored: None)
    office.store.settle()
    async with Network(objects).client() as client:
        content = await client.evidence(id)
        del objects[weights_key(max(model.states.values()))]
        assert "does not contain the weights" in check(tmp_path, await client.evidence(id))[1]
    code, output = check(tmp_path, content, "--json", "--save", str(tmp_path / "saved"))
    assert code == 0, output
    verdict = json.loads(output.splitlines()[-1])
    assert (verdict["result"], verdict["pnode"], verdict["stage"]) == ("wrong", HOSTS[1], 2)
    assert (tmp_path / "saved").read_bytes() == content

    framing = replace(evidence, auditors=(signed(replace(audit, cuts=("", "")), AUDITOR),))
    assert _compare_response(framing, audit)["result"] == "not compared"
