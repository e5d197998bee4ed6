"""Real servers hand datasets, weights and results only to the machines that may read them, and honest PNodes delete the rest."""

import asyncio
import math
import shutil
from contextlib import aclosing, suppress

import pytest
from typer.testing import CliRunner

import dcnr
from dcnr.cli.main import app
from dcnr.community.membership.invite import Invite
from dcnr.compute.formats import read_pretrained
from dcnr.errors import CorruptObject, Refused, Unreachable
from dcnr.model.recipe.dataset import Manifest, shard_key
from dcnr.protocol import messages as m
from dcnr.protocol.session.log import object_key
from dcnr.protocol.session.record import Record
from dcnr.protocol.session.release import weights_key
from dcnr.runtime.home.home import community_of
from dcnr.runtime.local.supervisor import FaultSetup, LocalNetwork
from tests import small_qwen3
from tests.e2e.test_erasure import files_with
from tests.e2e.test_trusted_documents import add_document
from tests.owners import make_members
from tests.waiting import until


class Machine:
    """The commands that somebody without a role runs beside a PNode."""

    def __init__(self, pnode, folder):
        self.pnode, self._folder = pnode, folder
        (folder / "dcnr").mkdir(parents=True)
        (folder / "dcnr" / "joined").symlink_to(pnode.home)
        until(lambda: community_of(pnode.home))

    def call(self, work):
        async def run():
            known = community_of(self.pnode.home)
            with pytest.MonkeyPatch.context() as patch:
                patch.setenv("XDG_STATE_HOME", str(self._folder))
                client = dcnr.AsyncClient(str(Invite(community=known.community, addresses=known.addresses)))
            async with client:
                return await work(client)

        return asyncio.run(run())

    def search(self):
        return CliRunner().invoke(app, ["documents", "search", "pool"], env={"XDG_STATE_HOME": str(self._folder)})

    def cached(self):
        return {path.stem for path in self.pnode.home.glob("serving/*.safetensors")}


@pytest.mark.trial
@pytest.mark.timeout(200)
def test_machines_get_and_keep_only_what_their_owners_may_read(tmp_path):
    for name in ("private", "public"):
        (tmp_path / f"{name}.txt").write_text(f"The {name} text of the club. " * 50)
    with (
        LocalNetwork(tmp_path / "net", 3, 1, fault_setup=FaultSetup(untrusted={1: "", 2: ""})) as local,
        dcnr.connect(local.address) as net,
    ):
        member, guest = (Machine(local.pnodes[number], tmp_path / str(number)) for number in (1, 2))
        make_members(net, [member.pnode.peer], "Ana")
        asyncio.run(add_document(local.address))
        base = net.add_release(read_pretrained(small_qwen3.write(tmp_path / "model")), name="base").release
        for machine in (member, guest):
            net.drain(machine.pnode.peer)
        options = {"steps": 1, "batch_size": 2, "context": 8, "lora": dcnr.LoRA(rank=2)}
        private = net.train("base", str(tmp_path / "private.txt"), **options)
        public = net.train("base", str(tmp_path / "public.txt"), public=True, **options)
        for run in (private, public):
            run.wait(progress=False)
        adapters = [net.promote(run.id, name).release for run, name in ((private, "ours"), (public, "anybody's"))]
        ours, theirs = (list(release.adapters.values())[-1].sha256 for release in adapters)
        frozen = next(iter(base.weights.values())).sha256
        files, public_files = private.files(), public.files()
        record, public_record = Record.from_bytes(files.record), Record.from_bytes(public_files.record)

        def get(key, token=""):
            return lambda client: client.data.get_dataset_object(key, token)

        def shard(dataset):
            manifest = (tmp_path / "net" / "store" / "datasets" / dataset / "manifest.json").read_bytes()
            return get(shard_key(next(iter(Manifest.from_bytes(manifest).shard_sizes()))))

        def rows(record, token):
            return lambda client: client.data.columns(record.reference("train", (0,), ("tokens",), token))

        async def piece(client):
            with suppress(CorruptObject):  # The bytes have arrived, but this method expects their hash in the key.
                await get(f"releases/pieces/{ours}/0-8")(client)

        async def follow(client):
            async with aclosing(client.stream(m.FollowSession(session=private.id))) as events:
                await anext(events)

        async def own_rows(client):
            own = await client.expect(m.ReadSession(session=private.id), m.SessionFiles)
            await rows(record, own.rows_token)(client)

        for_all = {
            "public base": get(weights_key(frozen)),
            "public adapter": get(weights_key(theirs)),
            "public shard": shard(public_record.dataset),
            "public rows": rows(public_record, public_files.rows_token),
            "public session": lambda client: client.weights(public.id),
        }
        for_members = {
            "adapter": get(weights_key(ours)),
            "piece": piece,
            "adapter by a public session's token": get(object_key(public.id, ours), public_files.token),
            "checkpoint": get(f"sessions/{private.id}/manifests/{files.commits[-1].manifest}.json", files.token),
            "rows by a token": rows(record, files.rows_token),
            "manifest": lambda client: client.data.get_dataset(record.dataset),
            "session": lambda client: client.expect(m.ReadSession(session=private.id), m.SessionFiles),
            "events": follow,
        }
        for_producers = {"shard": shard(record.dataset), "rows of another's session": own_rows}

        def readable(machine):
            async def attempt(client):
                for name, work in (for_all | for_members | for_producers).items():
                    try:
                        await work(client)
                    except Refused:
                        continue
                    found.add(name)

            found = set()
            machine.call(attempt)
            return found

        assert readable(guest) == for_all.keys()
        assert readable(member) == for_all.keys() | for_members.keys()
        assert [id for id, _ in guest.call(lambda client: client.datasets())] == [public_record.dataset]
        losses = {one.session: one.loss for one in guest.call(lambda client: client.sessions())}
        assert (math.isnan(losses[private.id]), math.isnan(losses[public.id])) == (True, False)

        async def sessions_with_events(client):
            return {event.session async for event in client.events()}

        assert guest.call(sessions_with_events) == {"", public.id}
        assert "opens at 7" in member.search().output
        assert files_with(member.pnode.home, [b"opens at 7"])

        # The guest was off, and has what it was given before the upgrade. The member's PNode is running when she is removed.
        local.kill(2)
        for machine in (member, guest):
            for folder in ("serving", f"guarded/{private.id}"):
                (machine.pnode.home / folder).mkdir(parents=True, exist_ok=True)
                for sha256 in (frozen, ours):
                    shutil.copy(tmp_path / "net" / "store" / weights_key(sha256), machine.pnode.home / folder)
        local.start_pnode(2)

        async def follow_until_removed(client):
            async with aclosing(client.stream(m.FollowEvents(follow=True))) as events:
                await anext(events)
                await asyncio.to_thread(net.remove_person, "Ana")
                await asyncio.to_thread(net.roll_back, "current", force=True)
                async for event in events:
                    assert event.kind != "release_rolled_back"

        with pytest.raises(Unreachable, match="lost rights"):
            member.call(follow_until_removed)
        assert readable(member) == for_all.keys()
        until(lambda: member.cached() == guest.cached() == {frozen})
        until(lambda: not files_with(member.pnode.home, [b"opens at 7"]))
        until(lambda: not [*member.pnode.home.glob("guarded/*"), *guest.pnode.home.glob("guarded/*")])

        local.kill(2)
        net.block(guest.pnode.peer)
        local.start_again(local.pnodes[2])
        until(lambda: not guest.cached())
