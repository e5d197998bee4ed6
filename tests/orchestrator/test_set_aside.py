"""What an orchestrator does with the entries that a standby has set aside, on the store of a simulated community."""

import json

import pytest

from dcnr.community.people.directory import Directory, key_sha256
from dcnr.community.people.examples import RatedExample
from dcnr.community.people.labels import concealed
from dcnr.community.people.log import tombstone_key
from dcnr.documents.content.passages import DocumentText, Passage
from dcnr.ids import sha256_of
from dcnr.protocol import messages as m
from dcnr.runtime.store.standby.set_aside import entries_for
from tests.devtools.sim.standbys.durability import replayed, texts_on
from tests.devtools.sim.standbys.loop import elapse
from tests.devtools.sim.standbys.script import run_standbys
from tests.devtools.sim.standbys.site import Connection
from tests.orchestrator.test_join_links import club


class Store:
    def __init__(self, site):
        self.site, self.objects = site, site.disk.objects
        self.ids = {person.name: person.id for person in replayed(Directory(), self.objects).people.values()}

    async def call(self, message):
        return await Connection(self.site, self.site).call(message)

    async def deliver(self, *entries):
        await self.call(m.DeliverSetAside(entries=tuple(json.dumps(entry).encode() for entry in entries)))

    async def waiting(self):
        return [decision.description for decision in (await self.call(m.ListSetAside())).decisions]

    async def in_use(self):
        return [info.source_sha256 for info in (await self.call(m.ListDocuments())).documents]

    async def accept(self):
        numbers = tuple(decision.number for decision in (await self.call(m.ListSetAside())).decisions)
        return [decision.obstacle for decision in (await self.call(m.AcceptSetAside(numbers=numbers))).decisions]

    def submission(self, name, number, unix_s=1.0):
        example = RatedExample(prompt=({"role": "user", "content": "?"},), chosen=f"answer {number} of {name}")
        id = sha256_of(example.to_bytes(author=self.ids[name], attempt=0))
        return {"do": "submit", "id": id, "person": self.ids[name], "unix_s": unix_s, "example": example.to_json()}


def decision(log, **fields):
    return {"do": "decision", "decision": {"log": log, **fields}}


def edition(number, unix_s, *ancestors):
    passage = Passage(title="", heading="", page=0, text=f"answer {number} of doc")
    text = DocumentText(name="a.md", title="", source_sha256=str(number), passages=(passage,)).to_bytes()
    replaces = [ancestor["id"] for ancestor in ancestors]
    details = {"person": "", "date": "", "by": "", "reader": 0, "replaces": replaces, "unix_s": unix_s}
    return {"do": "document", "id": "document-" + sha256_of(b"%d" % number), "text": text.decode(), **details}


def simulated(test):
    async def course(script):
        script.world.launch(site := script.world.sites[0])
        await elapse(8)
        await test(Store(site))

    def run():
        assert run_standbys(0, course=course).violation == ""

    return run


@simulated
async def test_a_withdrawal_of_everything_covers_what_the_store_had_missed(store):
    await store.call(m.WithdrawExamples(key="ida", submissions=(), everything=True))
    await store.call(m.ChangePerson(action="purge", name="jan"))
    await store.call(m.ChangePerson(action="remove", name="kim"))
    await elapse(1)
    now = store.site.unix_s()
    dropped = store.submission("ida", 1), store.submission("jan", 2, now)
    for _ in range(2):
        await store.deliver(*dropped, store.submission("ida", 3, now), store.submission("kim", 4))
    assert texts_on(store.objects) == {"answer 3 of ida", "answer 4 of kim"}
    assert all(tombstone_key(entry["id"]) in store.objects for entry in dropped)


@simulated
async def test_an_edition_replaces_the_one_that_it_succeeds_whatever_the_clocks_say(store):
    first = edition(1, 20.0)
    lost, third = edition(2, 30.0, first), edition(3, 10.0, edition(2, 30.0), first)
    await store.deliver(first, {"do": "erase", "id": lost["id"]}, third, first)
    assert (await store.in_use(), texts_on(store.objects)) == (["3"], {"answer 1 of doc", "answer 3 of doc"})
    assert all(tombstone_key(entry["id"]) in store.objects for entry in (first, third))


@pytest.mark.parametrize("clock_error_s", [-3600, 3600])
def test_both_editions_stay_if_both_stores_have_changed_a_document(clock_error_s):
    @simulated
    async def test(store):
        await store.deliver(first := edition(1, 0.0))
        (common,) = (await store.call(m.ListDocuments())).documents
        await store.call(m.AddDocument(text=edition(4, 0.0)["text"].encode(), replaces=common.id))
        second = edition(2, store.site.unix_s() + clock_error_s, first)
        await store.deliver(second, edition(3, second["unix_s"], second, first), edition(4, 0.0, first))
        assert await store.in_use() == ["4", "3"]
        own, delivered = (await store.call(m.ListDocuments())).documents
        await store.call(m.RetireDocument(document=delivered.id, chosen=own.id))
        assert (await store.in_use(), len(texts_on(store.objects))) == (["4"], 4)

    test()


@simulated
async def test_a_removed_document_does_not_return_with_a_delivered_edition(store):
    await store.deliver(first := edition(1, 0.0))
    await store.call(m.ModerateSubmission(submission="1", action="delete"))
    await store.deliver(second := edition(2, 0.0, first), edition(3, 0.0, second, first))
    assert texts_on(store.objects) == set()


@simulated
async def test_a_delivered_deletion_puts_no_replaced_edition_in_use(store):
    await store.deliver(first := edition(1, 0.0), second := edition(2, 0.0, first))
    await store.deliver({"do": "erase", "id": second["id"]})
    assert (await store.in_use(), texts_on(store.objects)) == ([], {"answer 1 of doc"})
    await store.deliver(decision("submissions", do="restore", id=first["id"], unix_s=2))
    assert (await store.accept(), await store.in_use()) == ([], ["1"])


@simulated
async def test_a_governor_accepts_the_pruning_and_the_restoring_of_a_document(store):
    await store.deliver(first := edition(1, 0.0), second := edition(2, 0.0, first))
    await store.deliver(decision("submissions", do="retire", id=second["id"], unix_s=1))
    assert (await store.waiting(), await store.in_use()) == (["a producer moves submission 2 into the history"], ["2"])
    assert (await store.accept(), await store.in_use()) == ([], [])
    await store.deliver(decision("submissions", do="restore", id=first["id"], unix_s=2))
    assert (await store.accept(), await store.in_use()) == ([], ["1"])


@simulated
async def test_only_what_takes_access_away_is_applied_without_a_governor(store):
    machine, standby = "a" * 40, store.site.world.sites[1].peer
    excluded = [decision("excluded", peer=peer, invite="", undo=False) for peer in (machine, standby)]
    ida = decision("directory", do="add", person="0123456789abcdef", name="Ida", key_sha256=key_sha256("old"), unix_s=1)
    await store.deliver({"do": "refuse", "key_sha256": key_sha256("jan")}, *excluded, ida)
    assert store.site.world.communities[store.site].blocked == {machine}
    assert await store.waiting() == [f"the machine {standby[:12]} is excluded", "Ida 012345 is added or confirmed"]
    renewal = decision("directory", do="renew", person=store.ids["jan"], key_sha256=key_sha256("jan"))
    await store.deliver(ida, renewal)
    assert await store.accept() == []
    directory = replayed(Directory(), store.objects)
    assert (directory.by_key("old").name, directory.by_key("jan"), await store.waiting()) == ("Ida 012345", None, [])


@simulated
async def test_a_confirmation_that_was_taken_back_in_a_lost_history_does_not_come_back(store):
    lost = {}
    orchestrator = club(lost)
    await store.deliver(*await entries_for(Objects(lost), sorted(lost)))
    await store.accept()
    known = set(lost)
    for action in ("confirm", "unconfirm"):
        orchestrator.ask(m.ChangePerson(action=action, name="Eve"))
    await store.call(m.ChangePerson(action="confirm", name="Eve"))
    await store.deliver(*await entries_for(Objects(lost), sorted(lost.keys() - known)))
    assert (replayed(Directory(), store.objects).find("Eve").unconfirmed, await store.waiting()) == (True, [])


class Objects(dict):
    """The part of a store's interface that a comparison reads."""

    async def get(self, key):
        return self[key]

    async def list(self, prefix):
        return sorted(key for key in self if key.startswith(prefix))


@pytest.mark.parametrize(
    "entry",
    [
        [],
        {"do": "erase", "id": "a b"},
        {"do": "retract", "id": "", "person": "x"},
        {"do": "submit", "id": "a" * 64, "person": "x", "unix_s": "nan", "example": {}},
        edition(1, 0.0) | {"reader": float("inf")},
        edition(1, float("nan")),
        decision("directory", do="add", name="x"),
        decision("directory", do="add", name="x", person="p", key_sha256="b" * 64, unix_s="nan"),
        decision("directory", do="consent", person=float("nan")),
        decision("members", name="../../store.json", text=""),
        decision("votes", do="ballot", candidate="c", ballot={}),
        decision("releases", do="add", description="{}"),
    ],
)
def test_a_malformed_entry_changes_nothing_and_blocks_nothing(entry):
    @simulated
    async def test(store):
        await store.deliver(entry, store.submission("ida", 1))
        assert all(await store.accept())
        assert texts_on(store.objects) == {"answer 1 of ida"}
        assert len(replayed(Directory(), store.objects).people) == 3

    test()


@simulated
async def test_a_name_arrives_in_its_label_and_an_erasure_must_be_confirmed_again(store):
    entry = {"do": "add", "person": "0123456789abcdef", "name": "Olga", "key_sha256": key_sha256("olga"), "unix_s": 1}
    logged, data = concealed(entry, "salt")
    label = {"do": "label", "id": logged["label"], "text": data.decode()}
    appointment = decision("directory", do="organizer", person=entry["person"], organizer=True)
    erased = decision("directory", do="erasure", person=store.ids["ida"], stage="erased")
    await store.deliver(label, decision("directory", **logged), appointment, erased)
    assert (await store.waiting())[:2] == ["Olga is added or confirmed", "Olga becomes an organizer"]
    assert await store.accept() == []
    directory = replayed(Directory(), store.objects)
    assert (directory.organizer_names(), directory.find("ida").erasure) == (["Olga"], "begun")
    await store.call(m.ErasePerson(person=entry["person"]))
    await store.deliver(label)
    assert not [key for key, data in store.objects.items() if b"Olga" in data]
