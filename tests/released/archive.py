"""Archives what a released commit stores and offers: ``python -m tests.released.archive COMMIT``. It needs root.

The commit's own code founds a community in network namespaces. :mod:`tests.released` describes the files.
"""

import importlib
import io
import json
import lzma
import re
import shutil
import subprocess
import sys
import tarfile
import tempfile
from contextlib import ExitStack
from pathlib import Path

import pytest

from dcnr.cli.planning.recommended import FOR_COMMUNITIES
from dcnr.gateway.answers.search.encoder import DEFAULT_ENCODER
from tests import reciting_model
from tests.e2e.club import wait_for_nodes
from tests.e2e.namespaces import require_namespaces
from tests.e2e.test_tutorials import World
from tests.gateway.answers import tiny_encoder
from tests.released import FOLDER, OLDEST_COMMIT, SOURCE, old_version, routes, unpack
from tests.released.community import BACKUP, CORRECTION, DOCUMENTS, FACTS, FEE, Machines, has_whole_copy, replace_paths
from tests.sources import ROOT
from tests.waiting import until
from tests.week.installation import use_old_version

CENTURY_DAYS = 36500
LEFT_OUT = ("*.log", "log.jsonl*", "kernels", "tunnels")
"""Logs, code that was compiled for this CPU, and sockets."""


def write_source(commit, file):
    package = subprocess.check_output(["git", "archive", commit, "src/dcnr"], cwd=ROOT)
    with tarfile.open(fileobj=io.BytesIO(package)) as whole, tarfile.open(file, "w:xz") as archive:
        for member in whole:
            if member.isfile():  # The links lead to the installers, outside the package.
                archive.addfile(member, whole.extractfile(member))


def write_interfaces(source, folder):
    with old_version(source):
        imports = subprocess.check_output([sys.executable, "-m", "tests.released.surface"], cwd=ROOT)
        (FOLDER / "imports.txt").write_bytes(imports)
        routes.FILE.write_text(json.dumps(routes.all_forms(folder), indent=1) + "\n")


def found(machines):
    """Founds the community as its manual says. Returns the personal keys."""
    server, ana, ben = machines.server, machines.ana, machines.ben
    (server.folder / "club").mkdir()
    for name, text in DOCUMENTS.items():
        (server.folder / "club" / name).write_text(text)
    printed = server.run("dcnr init --name 'Chess club' --founder Ana --documents club --no-compute --yes").output
    volunteer, own = re.findall(r"dcnr service install join '.*'", printed)
    for name, command in (("ana", own), ("ben", volunteer)):
        machines.by_name[name].run(f"{command} --name {name} --threads 1 --memory 2G --no-low-priority")
    ana.run(f"dcnr identity new --from {server.state}/dcnr/client/key --replace")
    ana.call(wait_for_nodes, "ana", "ben")

    keys, secret = {"Ana": re.search(r"#key=(\S+)", printed)[1]}, re.search(r"#join=(\S+)", printed)[1]
    for name in ("Ben", "Cem"):
        keys[name] = machines.call("", "/api/v1/join", secret=secret, name=name)["key"]
    ana.run("dcnr people confirm Ben")
    ben.run("dcnr limits --cpu 80%")
    return keys


def use(machines, keys):
    """Ben corrects an answer, Ana approves that, and the community trains on it."""
    sources = machines.call(keys["Ben"], "/api/v1/search", query=FEE)["sources"]
    example = {"prompt": [{"role": "user", "content": FEE}], "chosen": f"{CORRECTION} [1]", "rejected": "Nothing."}
    example |= {"public": True, "passages": [source["id"] for source in sources if "30 euros" in source["text"]]}
    reply = machines.call(keys["Ben"], "/api/v1/submissions", examples=[example])
    machines.call(keys["Ana"], "/api/v1/review", submission=reply["submissions"][0], approve=True)
    machines.ana.run("dcnr train current --data community --lora --steps 2 --name tuning")
    machines.ana.run("dcnr model promote tuning --name club-v1")
    until(lambda: machines.seen_by(keys["Ben"])["model"] == "club-v1")


def outlast_the_tests(machines):
    """Renews the laptop's trust for a century, and returns an invite and a join link that last as long.

    The invites and the link of the founding keep their lifetimes, as in a real community.
    """
    ana = machines.ana
    peer, _ = machines.members()["machines"]["ana"]
    ana.run(f"dcnr trust issue {peer} --days {CENTURY_DAYS}")
    link = json.loads(ana.run(f"dcnr people link --days {CENTURY_DAYS} --json").output)["link"]
    invite = ana.run(f"dcnr invite --days {CENTURY_DAYS}").output.strip()
    return {"invite": invite, "join_secret": link.partition("#join=")[2]}


def forget_environment(file):
    """Removes the variables that a service has inherited from this machine."""
    service = json.loads(file.read_text())
    service["environment"] = {"XDG_STATE_HOME": service["environment"]["XDG_STATE_HOME"]}
    file.write_text(json.dumps(service, indent=1))


def write_community(commit, source, world, folder):
    machines = Machines(world, folder, forks=False)
    use_old_version(machines.installation, source)
    hub = world.offer_model(machines.server)
    hub.add(DEFAULT_ENCODER, tiny_encoder.write_folder(folder / "encoder"))
    model = reciting_model.write(folder / "reciting", 2048)
    for name in FOR_COMMUNITIES:
        hub.add(name, model)

    keys = found(machines)
    use(machines, keys)
    facts = {"server": machines.server.host.ipv4, "keys": keys, **outlast_the_tests(machines)}
    facts |= {"members": machines.members(), "seen_by_ben": machines.seen_by(keys["Ben"])}
    facts["api_key"] = (machines.server.state / "dcnr/gateway/api-keys").read_text().strip()
    assert all(facts["seen_by_ben"].values()), facts
    reported = machines.call(keys["Ana"], "/api/v1/organize/health")["machines"]
    (facts["version"],) = {machine["version"] for machine in reported}
    assert f'\nVERSION = "{facts["version"]}"' in (source / "dcnr/base/limits.py").read_text(), "other code has run"
    until(lambda: has_whole_copy(machines.ana))
    contents = folder / "contents"
    contents.mkdir()
    (contents / FACTS).write_text(json.dumps(facts, indent=1))
    machines.ana.run(f"dcnr backup {contents / BACKUP}")
    for name, machine in reversed(machines.by_name.items()):
        for service in ("gateway", "orchestrator") if name == "server" else ("join",):
            machine.run(f"dcnr service stop {service}")
        shutil.copytree(machine.state, contents / name, ignore=shutil.ignore_patterns(*LEFT_OUT))
        replace_paths(contents / name, machines.portable_paths(name))
    for file in contents.glob("*/dcnr/services/*/service.json"):
        forget_environment(file)
    assert not any(bytes(folder) in file.read_bytes() for file in contents.rglob("*") if file.is_file())
    # The dictionary is large enough to find the copies of each object.
    with tarfile.open(FOLDER / f"community-{commit}.tar.xz", "w:xz", preset=9 | lzma.PRESET_EXTREME) as archive:
        archive.add(contents, ".")


def main(commit):
    importlib.import_module("tests.conftest").pytest_collection_finish()  # The environment of the tests.
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="dcnr-")))
        patch = stack.enter_context(pytest.MonkeyPatch.context())
        patch.setenv("XDG_STATE_HOME", str(folder / "state"))
        package = SOURCE if commit == OLDEST_COMMIT else folder / SOURCE.name
        write_source(commit, package)
        unpack(package, folder)
        write_interfaces(folder / "src", folder)
        require_namespaces()
        write_community(commit, folder / "src", World(folder, stack, patch), folder)


if __name__ == "__main__":
    main(*sys.argv[1:])
