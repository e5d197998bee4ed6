"""``dcnr backup`` and ``dcnr init --restore``, up to the services. Each account is a machine. ``tests/e2e/test_restore.py`` has the rest."""

import asyncio
import gzip
import json
import os
import shutil
import socket
import subprocess
import sys
from contextlib import contextmanager
from pathlib import Path

import pytest

from dcnr.base.platform.durable import lock
from dcnr.cli.charter_drafts import read_files
from dcnr.cli.founding import command, restoring, services
from dcnr.cli.founding.place import Place
from dcnr.cli.founding.record import charter_file
from dcnr.community.membership.community import COMMUNITY, remembered
from dcnr.community.membership.invite import parse_invite
from dcnr.community.people.directory import Directory
from dcnr.community.trust.store_keys import charter_key
from dcnr.community.trust.takeover import replacement_of
from dcnr.gateway.answers.search.encoder import DEFAULT_ENCODER
from dcnr.model.graph import json_bytes
from dcnr.protocol.session import release, standby
from dcnr.protocol.session.leases import lease_key
from dcnr.runtime.driver.forwarding_store import ForwardingStore
from dcnr.runtime.process.joining import open_community, stored_charters
from dcnr.runtime.process.state import client_key, copy_home, joined_home, state_folder
from dcnr.runtime.store.folder import FolderStore
from dcnr.runtime.store.opening import open_store
from dcnr.runtime.store.replication import markers
from tests import hub_server, small_qwen3
from tests.cli.test_usage import dcnr
from tests.compute.formats.gguf_files import exported
from tests.e2e.processes import Processes
from tests.gateway.answers import tiny_encoder
from tests.runtime.store.mirror.stores import Session, add_release, copied, sha256
from tests.waiting import until

RESTORE = "init", "--restore", "club.tar", "--yes"
WEIGHTS = b"weights"


def run(*words, code=0):
    done = dcnr(*map(str, words))
    assert done.exit_code == code, (done.output, done.exception)
    return done.output


@pytest.fixture(autouse=True)
def on(tmp_path, monkeypatch):
    """Returns a context manager in which commands run on the machine with a name. Outside, they run on the governor's."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "ana"))
    monkeypatch.delenv("DCNR_NETWORK", raising=False)
    monkeypatch.setattr(command, "ORCHESTRATOR_PORT", 0)
    monkeypatch.setattr("dcnr.cli.backup._is_at_terminal", lambda: True)
    monkeypatch.setattr(services.Services, "run", lambda self: "http://192.168.1.5:8000")

    @contextmanager
    def machine(name):
        with monkeypatch.context() as patch:
            patch.setenv("XDG_STATE_HOME", str(tmp_path / name))
            yield

    return machine


def know(file):
    """Lets this machine's PNode know the versions in a charter file, and no address."""
    charters = read_files([Path(file)]).charters
    joined_home().mkdir(parents=True, exist_ok=True)
    (joined_home() / COMMUNITY).write_bytes(remembered(open_community(charters.community, charters.envelopes), ()))


def keep_copy(*options, url="http://192.168.1.5:8000"):
    """Founds a community whose server is gone, and of which this machine has a copy."""
    Path("charter.json").unlink(missing_ok=True)
    run("charter", "new", "--name", "Chess club", *options)
    return copy_of("charter.json", url)


def copy_of(charter, url):
    async def fill():
        store = await open_store(str(copy_home(joined_home()) / "store"), {})
        await markers.claim(store, markers.PrimaryStore(url="old", stores=("old",)))
        await store.create(charter_key(1), read_files([Path(charter)]).envelopes[0])
        await store.create(Directory.key(1), json_bytes(Directory().announce(url, True)))
        await store.put_hint(markers.COPIED, b"1000")
        await add_release(store, WEIGHTS)
        return store

    return asyncio.run(fill())


def restored_store():
    return FolderStore(state_folder() / "orchestrator" / "store")


def restored_charters():
    return asyncio.run(stored_charters(restored_store()))


def unsigned_backup():
    """Writes a backup as if the server had answered."""
    run("backup", "club.tar")
    for path in Path().glob("club.tar.*"):
        path.unlink()


def test_a_backup_of_the_copy_brings_its_takeover_and_no_governors_key(on):
    copy = keep_copy()
    run("charter", "propose", "charter.json", "--instructions", "Be brief.", "--output", "newer.json")
    know("newer.json")
    entries = [copy.get_now(release.entry_key(1)).decode(), '{"do": "later"}']
    copy.create_now(f"{standby.RELEASE_LOG}{2:020d}", json_bytes(entries))
    copy.create_now(queued := standby.queue_key(standby.SUBMIT, "a"), b"{}")
    told = run("backup", "club.tar")
    assert "has everything up to 1970-01-0" in told
    assert "scp club.tar club.tar.server-key club.tar.takeover " in told
    governor, written = client_key().read_bytes(), list(Path().glob("*club.tar*"))
    assert [(path.stat().st_mode & 0o777, governor in path.read_bytes()) for path in written] == [(0o600, False)] * 3
    assert "never replaces a file" in run("backup", "club.tar", code=2)
    with on("server"):
        assert "go on by themselves" in run(*RESTORE)
        charter, store = restored_charters().current, restored_store()
        assert (charter.version, charter.instructions) == (3, "Be brief.")
        assert charter.orchestrators == (run("identity", "show", "--home", state_folder() / "orchestrator").strip(),)
        assert (store.get_now(release.entry_key(2)), store.get_now(queued)) == (entries[1].encode(), b"{}")
        assert asyncio.run(markers.stores_of(store))[:-1] == ("old",)
        assert (client_key().exists(), Path("club.tar.server-key").exists()) == (False, False)
        shutil.copy("club.tar", "other.tar")
        assert "never overwritten" in run("init", "--restore", "other.tar", "--yes", code=1)


def stopped_by(number, file):
    """Runs a backup that gets a signal when it has written everything, and returns the hidden files afterwards."""
    program = (
        "import signal; from dcnr.cli.main import main; from dcnr.runtime.store.backup.archive import Archive\n"
        f"signal.signal(signal.SIGHUP, signal.SIG_DFL); Archive.verify = lambda self: signal.raise_signal(signal.{number}); main()"
    )
    assert subprocess.run([sys.executable, "-c", program, "backup", file], capture_output=True).returncode
    return sorted(Path().glob(".*"))


@pytest.mark.trial
def test_an_interrupted_backup_leaves_no_hidden_copy():
    keep_copy()
    assert stopped_by("SIGHUP", "monday.tar") == []
    (leftover,) = stopped_by("SIGKILL", "monday.tar")
    foreign = Path(shutil.copy("charter.json", ".notes.0123abcd"))
    with open(running := Path(shutil.copy(leftover, ".other.tar.0123abcd")), "r+b") as file:
        lock(file.fileno(), running)
        assert leftover.name in run("backup", "tuesday.tar")
    assert sorted(Path().glob(".*")) == [foreign, running]


def test_a_nightly_job_signs_no_takeover_unasked(monkeypatch):
    keep_copy()
    monkeypatch.setattr("dcnr.cli.backup._is_at_terminal", lambda: False)
    assert "dcnr backup club.tar --takeover" in run("backup", "club.tar")
    assert not list(Path().glob("club.tar.*"))
    run("backup", "club.tar", "--takeover")
    assert Path("club.tar.takeover").exists()


def test_the_takeover_of_another_community_is_not_proposed(on):
    keep_copy()
    unsigned_backup()
    with on("ben"):
        run("charter", "new", "--name", "Choir", "--output", "choir.json")
        know("choir.json")
        assert "another community, 'Chess club'" in run("backup", "club.tar", "--takeover", code=1)
    assert not list(Path().glob("club.tar.*"))


def test_the_status_without_a_server_points_to_the_copy(monkeypatch):
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        monkeypatch.setattr("dcnr.cli.connection.find_network", lambda *_: f"127.0.0.1:{closed.getsockname()[1]}")
        assert "dcnr backup" not in run("status", code=1)
        keep_copy()
        assert "dcnr backup FILE" in run("status", code=1)


def test_a_copy_without_its_weights_is_still_saved(on):
    keep_copy().delete_now(release.weights_key(sha256(WEIGHTS)))
    assert "lacks objects" in run("backup", "club.tar", code=1)
    with on("server"):
        assert "is restored" in run(*RESTORE)


def test_a_copy_that_has_missed_the_newest_checkpoints_gives_a_sound_backup_with_an_older_one(on, tmp_path):
    async def train_faster_than_the_copy(mirror):
        store = await open_store(str(tmp_path / "lost"), {})
        session = await Session(store).begin()
        await session.commit(1, 2)
        await copied(store, mirror)
        await session.commit(3, 4)

        class Overtaking(ForwardingStore):
            async def size(self, key):
                if key == session.state(4):
                    await session.commit(5, 6)
                return await super().size(key)

        assert "dropped before it was copied" in str(await copied(Overtaking(store), mirror))

    asyncio.run(train_faster_than_the_copy(keep_copy()))
    assert "warning" not in run("backup", "club.tar")
    with on("server"):
        assert "running, with its checkpoint of step 2" in run(*RESTORE)


@pytest.mark.parametrize("lost", ["record.json", "objects/"])
def test_a_running_session_that_cannot_continue_from_the_copy_is_named(lost):
    async def damage(mirror):
        session = await Session(mirror).begin()
        await session.commit(1, 2)
        for key in await mirror.list(f"sessions/{session.id}/"):
            if lost in key:
                await mirror.delete(key)

    asyncio.run(damage(keep_copy()))
    assert "is missing in the store" in dcnr("backup", "club.tar").output


@pytest.mark.parametrize(("stopped_unix_s", "chosen"), [(999, "copy"), (1001, "orchestrator")])
def test_the_fresher_of_a_copy_and_a_stopped_server_is_taken(stopped_unix_s, chosen):
    shutil.copytree(keep_copy().root, state_folder() / "orchestrator" / "store")
    restored_store().delete_now(markers.SOURCE)
    restored_store().put_hint_now(lease := lease_key("a" * 32), b"{}")
    os.utime(restored_store().root / lease, (stopped_unix_s, stopped_unix_s))
    assert f"{Path(chosen, 'store')}." in run("backup", "club.tar")


def test_without_server_and_copy_nothing_is_written():
    assert "--takeover" in run("backup", "club.tar", code=1)
    assert list(Path().glob("*club*")) == []


@pytest.mark.parametrize(
    ("fault", "message"),
    [
        ("cut", "club.tar is cut off"),
        ("damaged", "club.tar is damaged"),
        ("compressed", "club.tar is compressed: unpack it"),
        ("foreign takeover", "club.tar.takeover does not fit club.tar: it is of another community"),
        ("other key", "it is no takeover by the key in club.tar.server-key"),
        ("no key", "file not found: club.tar.server-key"),
        ("joined", "club.tar is of another community than this machine's PNode"),
    ],
)
def test_a_wrong_file_is_refused_by_name_and_changes_nothing(on, tmp_path, fault, message):
    keep_copy()
    run("backup", "club.tar")
    with on("ben"):
        keep_copy()
        run("backup", "other.tar")
    backup = Path("club.tar")
    with on("server"):
        match fault:
            case "cut":
                backup.write_bytes(backup.read_bytes()[:-2000])
            case "damaged":
                backup.write_bytes(backup.read_bytes().replace(b"192.168.1.5", b"192.168.1.6"))
            case "compressed":
                backup.write_bytes(gzip.compress(backup.read_bytes()))
            case "foreign takeover":
                shutil.copy("other.tar.takeover", "club.tar.takeover")
            case "other key":
                shutil.copy("other.tar.server-key", "club.tar.server-key")
            case "no key":
                Path("club.tar.server-key").unlink()
            case "joined":
                know("charter.json")
        before = sorted(tmp_path.rglob("*"))
        refusal = dcnr(*RESTORE)
        assert (refusal.exit_code != 0, message in refusal.output) == (True, True), refusal.output
        assert sorted(tmp_path.rglob("*")) == before


def test_a_second_governor_signs_the_takeover(on):
    with on("ben"):
        ben = dcnr("identity", "show").stdout.strip()
    run("charter", "new", "--name", "Chess club", "--governor", ben)
    with on("ben"):
        run("charter", "sign", "charter.json")
    copy_of("charter.json", "")
    assert "dcnr charter sign club.tar.takeover" in run("backup", "club.tar")
    with on("server"):
        assert f"needs 1 more signature of {ben}" in run(*RESTORE, code=1)
        assert not state_folder().exists()
    with on("ben"):
        assert "dcnr init --restore" in run("charter", "sign", "club.tar.takeover")
    with on("server"):
        assert "is restored" in run(*RESTORE)


@pytest.mark.parametrize("url", ["https://club.test", "http://192.168.1.5:8000"])
def test_a_governors_key_on_the_server_is_deleted_or_named(on, monkeypatch, url):
    places = []
    for module in (command, services):
        monkeypatch.setattr(module, "ask_place", lambda interview, terms: places.append(interview.answers) or Place())
    keep_copy(url=url)
    unsigned_backup()
    run("identity", "backup", "governor")
    with on("server"):
        told = run(*RESTORE, "--key", "governor")
        assert restored_charters().current.takeover
        assert not client_key().exists()
    on_internet = url.startswith("https")
    assert places[0].get("domain") == ("club.test" if on_internet else None)
    assert (Path("governor").exists(), "governor is still on this machine" in told) == (not on_internet,) * 2


@pytest.mark.parametrize("way", ["--takeover", "charter sign", "--key"])
def test_an_older_backup_ends_on_the_newest_charter(on, way):
    keep_copy()
    unsigned_backup()
    run("charter", "propose", "charter.json", "--name", "Go club", "--output", "2.json")
    run("charter", "propose", "2.json", "--instructions", "Be brief.", "--output", "3.json")
    know("3.json")
    run("identity", "backup", "governor")
    if way == "--takeover":
        run("backup", "club.tar", "--takeover")
    else:
        with on("server"):
            told = run(*RESTORE, "--key", "governor") if way == "--key" else run(*RESTORE, code=1)
        assert "dcnr charter sign club.tar.takeover" in told
        assert "had missed versions" in run("charter", "sign", "club.tar.takeover")
    with on("server"):
        if way == "--key":  # The restore has forked the charter, and `dcnr charter publish` does this.
            at_server = restored_charters()
            at_server.offer(at_server.following(read_files([Path("club.tar.takeover")]).envelopes))
        else:
            run(*RESTORE)
            at_server = restored_charters()
    at_member = read_files([Path("3.json")]).charters
    (old_server,) = at_member.current.orchestrators
    at_member.offer(at_server.envelopes)
    assert (at_member.fork, at_member.current) == ((), at_server.current)
    assert (at_server.current.name, at_server.current.instructions) == ("Go club", "Be brief.")
    assert replacement_of(at_member, old_server)
    assert not replacement_of(at_server, at_server.current.orchestrators[0])


@pytest.mark.parametrize(
    ("module", "step", "again"),
    [(restoring, "lineage_of", RESTORE), (restoring, "place_store", ("init",)), (services.Services, "run", RESTORE)],
)
def test_an_interrupted_restore_continues(on, monkeypatch, module, step, again):
    def interrupt(*arguments):
        raise KeyboardInterrupt

    keep_copy()
    run("backup", "club.tar")
    with on("server"):
        with monkeypatch.context() as patch:
            patch.setattr(module, step, interrupt)
            run(*RESTORE, code=130)
        assert "is restored" in run(*again)
        assert restored_store().get_now(release.weights_key(sha256(WEIGHTS))) == WEIGHTS


@pytest.mark.parametrize("options", ["--key k", "--restore club.tar --model m", "--restore club.tar --store s3://a/b"])
def test_options_of_a_founding_and_of_a_restore_do_not_mix(options):
    assert "--restore" in run("init", *options.split(), code=2)


@pytest.fixture
def server(tmp_path):
    """The address for commands of a running community's orchestrator, and its address for members."""
    processes = Processes(state_folder())
    run("charter", "new", "--name", "Chess club")
    address = processes.start(
        "orchestrator", "orchestrator", "--charter", "charter.json", "--listen", "127.0.0.1:0"
    ).address
    until(lambda: dcnr("model", "list", "--network", address).exit_code == 0)
    yield address, str(parse_invite(json.loads(dcnr("invite", "--json", "--network", address).stdout)["invite"]).place)
    processes.end()


@pytest.mark.trial
def test_weights_of_the_hub_are_left_out_and_checked_by_their_hashes(on, server, tmp_path, monkeypatch):
    local, remote = server
    with hub_server.running(tmp_path / "cache", monkeypatch) as hub:
        hub.add("somebody/tiny", small_qwen3.write(tmp_path / "tiny"))
        hub.add(DEFAULT_ENCODER, tiny_encoder.write_folder(tmp_path / "encoder"))
        hub.models["somebody/quantized"] = {"tiny-Q8_0.gguf": exported(tmp_path / "files").read_bytes()}
        run("model", "import-hf", "somebody/tiny", "--yes", "--network", local)
        run("model", "import-gguf", "somebody/quantized:Q8_0", "--yes", "--network", local)
        run("documents", "encoder", "--yes", "--network", local)
        keys = restored_store().list_now("releases/")
        with on("ben"):
            assert run("backup", "club.tar", "--network", remote, code=1).startswith("error: this is for members")
            ben = dcnr("identity", "show").stdout.strip()
        run("charter", "propose", "--add-producer", ben, "--network", remote)
        with on("ben"):
            assert "needs a governor's key" in run("backup", "club.tar", "--network", remote, code=1)
        run("backup", "whole.tar", "--network", remote)
        assert "without the weights" in run("backup", "club.tar", "--no-hub-weights", "--takeover", "--network", remote)
        assert Path("club.tar").stat().st_size < Path("whole.tar").stat().st_size / 2
        shutil.copy("club.tar.server-key", "spare")

        shutil.rmtree(tmp_path / "cache")
        with on("server"):
            run(*RESTORE)
            assert restored_store().list_now("releases/") == keys
            assert "nothing is missing" in run("store", "check", "--store", restored_store().root)

        shutil.rmtree(tmp_path / "cache")
        shutil.copy("spare", "club.tar.server-key")
        weights = hub.models["somebody/tiny"]["model.safetensors"]
        hub.models["somebody/tiny"]["model.safetensors"] = weights[:-8192] + bytes(8192)
        with on("other"):
            refusal = run(*RESTORE, code=1)
            assert "release somebody/tiny cannot be imported again" in refusal
            assert "do not have the backup's hash" in refusal
            assert [path.name for path in state_folder().rglob("*") if path.is_file()] == ["lock"]
            assert "is restored" in run(*RESTORE, "--incomplete")


@pytest.mark.trial
def test_the_commands_that_a_restore_names_end_its_fork(on):
    keep_copy().delete_now(release.entry_key(1))  # Its release has no real model.
    unsigned_backup()
    run("identity", "backup", "governor")
    run("charter", "propose", "charter.json", "--name", "Go club", "--output", "2.json")
    know("2.json")
    charters = read_files([Path("2.json")]).charters
    shutil.copy(joined_home() / COMMUNITY, client_key().with_name(f"{charters.community}.json"))
    with on("server"):
        run(*RESTORE, "--key", "governor")
        processes = Processes(state_folder())
        server = processes.start(
            "orchestrator", "orchestrator", "--charter", str(charter_file()), "--listen", "127.0.0.1:0"
        )
    try:
        remote = f"dcnr://{charters.community}@{server.listen}"
        assert "is not in the charter" in run("charter", "show", "--network", remote, code=1)
        run("charter", "sign", "club.tar.takeover")
        with on("server"):
            until(lambda: dcnr("model", "list", "--network", server.address).exit_code == 0)
            run("charter", "publish", "club.tar.takeover", "--network", server.address)
            assert not client_key().exists()
        assert "Go club" in run("charter", "show", "--network", remote)
    finally:
        processes.end()
