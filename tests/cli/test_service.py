"""``dcnr service``: definitions, units and agents, and real detached processes."""

from __future__ import annotations

import errno
import json
import os
import plistlib
import re
import shutil
import signal
import socket
import subprocess
import sys
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace

import grpc
import psutil
import pytest
import yaml

from dcnr.cli.invite import volunteer_lines
from dcnr.cli.main import parser
from dcnr.cli.service import lifecycle
from dcnr.cli.service.definition import THIS_VERSION, Service, installed
from dcnr.cli.service.unit import unit_text
from dcnr.community.membership.community import COMMUNITY
from dcnr.errors import UsageError
from dcnr.pnode.process import settings
from dcnr.runtime.home.home_lock import named_user, user_of
from dcnr.runtime.home.totals import Totals
from dcnr.runtime.process.state import joined_home
from dcnr.runtime.transport.grpc import credentials, status
from tests.children import is_alive
from tests.cli.test_invite import INVITE
from tests.cli.test_usage import dcnr
from tests.llama_cpp import program
from tests.sources import ROOT
from tests.waiting import until

ODD = "a b%h$HOME${X}'\"\\;é"
"""A name with every character that means something in a unit file."""


@pytest.fixture(autouse=True)
def tools(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """An empty home, and service managers that only record their calls in ``calls``. A call fails if a line of ``failing`` matches it."""
    folder = tmp_path / "tools"
    folder.mkdir()
    (folder / "failing").write_text("Version\n")
    for name in ("systemctl", "loginctl", "launchctl"):
        (folder / name).write_text(
            f'#!/bin/sh\ncd {folder}\necho {name} "$@" >>calls\n! echo {name} "$@" | grep -qf failing && echo 0\n'
        )
        (folder / name).chmod(0o755)
    monkeypatch.setenv("PATH", f"{folder}:{os.environ['PATH']}")
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.delenv("DCNR_JOIN_LOW_PRIORITY")
    monkeypatch.delenv("XDG_CONFIG_HOME", raising=False)
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    monkeypatch.chdir(tmp_path)
    return folder


def defined(*words: str, env: dict[str, str] | None = None) -> Service:
    """The service that `dcnr service install WORDS` would start."""
    services: list[Service] = []
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(lifecycle, "install", services.append)
        result = dcnr("service", "install", *words, env=env)
    assert result.exit_code == 0, result.output
    return services[0]


def test_flags_variables_and_the_config_file_become_absolute_arguments(tmp_path: Path) -> None:
    Path("dcnr.toml").write_text('[orchestrator]\nmirror = "s3://bucket/copy"\n')
    words = "orchestrator", "--store", "data", "--charter", "c.json", "--upnp", "--home", "h", "--config", "dcnr.toml"
    service = defined(*words, env={"DCNR_ORCHESTRATOR_LISTEN": "0.0.0.0:7"})
    assert set(service.arguments) == {
        *(f"--store={tmp_path}/data", f"--charter={tmp_path}/c.json", "--upnp"),
        *("--mirror=s3://bucket/copy", "--listen=0.0.0.0:7"),
    }
    assert (service.home, service.readable) == (f"{tmp_path}/h", (f"{tmp_path}/c.json",))
    assert service.writable == (f"{tmp_path}/state/dcnr", f"{tmp_path}/data")
    assert re.fullmatch("orchestrator-[0-9a-f]{6}", service.name)
    volunteer = defined("join", "--no-relay", "--http")
    assert (volunteer.name, set(volunteer.arguments)) == ("join", {"--no-relay", "--http=127.0.0.1:8001"})
    assert volunteer.writable == ()
    assert "--no-split-for-speed" in defined("orchestrator", "--no-split-for-speed").arguments
    assert "--no-split-for-speed" in defined("standby", "--no-split-for-speed").arguments


@pytest.mark.parametrize(
    ("words", "message"),
    [
        (("install", "train"), "one of join, pnode, orchestrator, gateway"),
        (("install", "gateway", "--lisen", "1"), "--listen"),
        (("install", "join", "nonsense"), "an invite begins with"),
        (("logs",), "no service is installed"),
    ],
)
def test_wrong_usage_installs_nothing(words: tuple[str, ...], message: str) -> None:
    result = dcnr("service", *words)
    assert (result.exit_code, message in result.stderr, installed()) == (2, True, [])


def test_secrets_are_only_in_the_private_definition(tmp_path: Path, tools: Path) -> None:
    Path("invite.txt").write_text(str(INVITE))
    variables = {"AWS_SECRET_ACCESS_KEY": "secret", "UNRELATED": "x"}
    service = defined("join", "invite.txt", "--http-proxy", "http://me:secret@proxy:1", env=variables)
    service.save()
    for name in ("systemd-user", "launchd"):
        lifecycle.MANAGERS[name].start(service)
    holders = [
        path
        for path in tmp_path.rglob("*")
        if path.is_file() and "secret" in path.read_text().replace(str(tmp_path), "")
    ]
    assert sorted(holders) == [tmp_path / "invite.txt", service.file]
    assert service.file.stat().st_mode & 0o077 == 0
    assert installed() == [service]
    assert str(INVITE) in service.arguments
    assert service.environment["AWS_SECRET_ACCESS_KEY"] == "secret"
    assert "UNRELATED" not in service.environment


@pytest.mark.parametrize("user", [None, 1000], ids=["user", "system"])
@pytest.mark.parametrize("command", ["join", "orchestrator", "gateway"])
def test_systemd_accepts_the_unit_and_reads_odd_paths_as_they_are(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, command: str, user: int | None
) -> None:
    analyze = program("systemd-analyze")
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / ODD))
    monkeypatch.setenv("XDG_RUNTIME_DIR", str(tmp_path))
    service, unit = defined(command), tmp_path / "dcnr.service"
    unit.write_text(unit_text(service, user))
    scope = [analyze, "--system" if user else "--user"]
    verified = subprocess.run([*scope, "verify", unit], capture_output=True, text=True, check=True)
    assert "dcnr" not in verified.stderr
    debug = os.environ | {"SYSTEMD_LOG_LEVEL": "debug"}
    parsed = subprocess.run([*scope, "verify", unit], capture_output=True, text=True, check=True, env=debug).stdout
    assert f"BindPaths: {service.home}:{service.home}:rbind" in parsed
    assert (f"Environment: XDG_CACHE_HOME={service.home}/cache\n" in parsed) == (command == "join")
    # The limit is in tenths.
    subprocess.run([*scope, "security", "--offline=true", "--threshold=25", unit], capture_output=True, check=True)


def test_a_unit_shows_the_files_that_inherited_variables_name_and_no_others(tmp_path: Path) -> None:
    files = (
        *("SSL_CERT_FILE", "REQUESTS_CA_BUNDLE", "GRPC_DEFAULT_SSL_ROOTS_FILE_PATH", "AWS_CA_BUNDLE"),
        *("AWS_WEB_IDENTITY_TOKEN_FILE", "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE"),
    )
    variables = {name: f"/home/ada/{name}" for name in (*files, "AWS_SECRET_ACCESS_KEY", "UNRELATED_FILE")}
    variables |= {"SSL_CERT_DIR": "/home/ada/a:/etc/ssl/certs:/home/ada/b", "HF_TOKEN_PATH": "token", "AWS_A_FILE": ""}
    service = defined("join", env=variables)
    assert (service.environment["HF_TOKEN_PATH"], service.environment["AWS_A_FILE"]) == (f"{tmp_path}/token", "")
    shown = re.findall('^BindReadOnlyPaths=-"/home/ada/(.*)"$', unit_text(service, None), re.MULTILINE)
    assert sorted(shown) == sorted((*files, "a", "b"))
    assert f'"{tmp_path}/state"' not in unit_text(service, None), "a PNode must not read the keys of other homes"


@pytest.mark.parametrize("platform", ["darwin", "linux"])
def test_a_mac_that_cannot_reach_its_lan_is_told_of_local_network_privacy(platform, monkeypatch) -> None:
    async def denied(*arguments):
        raise OSError(errno.EHOSTUNREACH, "Connect call failed")

    details = "failed to connect to all addresses; last error: UNKNOWN: ipv4:10.0.0.2:1: connect: No route to host (65)"
    plain = grpc.aio.AioRpcError(grpc.StatusCode.UNAVAILABLE, grpc.aio.Metadata(), grpc.aio.Metadata(), details)
    with monkeypatch.context() as patch:
        patch.setattr(credentials, "_certificate_at", denied)
        patch.setattr(status, "sys", SimpleNamespace(platform=platform))
        result = dcnr("nodes", "--network", f"dcnr://{INVITE.community}@127.0.0.1:1")
        for message in (result.stderr, str(status.from_rpc_error(plain, "10.0.0.2:1"))):
            assert "No route to host" in message
            assert ("Privacy & Security > Local Network" in message) == (platform == "darwin")


def test_a_unit_escapes_variables_and_refuses_line_breaks() -> None:
    service = replace(defined("join"), program=("/a b/$X%h/current/bin/dcnr",))
    assert ' "/a b/$$X%%h/current/bin/dcnr" "service" "run" ' in unit_text(service, None)
    with pytest.raises(UsageError, match="without line breaks"):
        unit_text(replace(service, home="/a\nExecStartPre=/bin/false"), None)


def test_a_user_unit_is_enabled_lingers_and_is_removed(tmp_path: Path, tools: Path) -> None:
    (tools / "failing").write_text("")
    service = defined("join")
    assert "loginctl --no-ask-password enable-linger" in (tools / "calls").read_text()
    manager, unit = lifecycle.MANAGERS[service.manager], tmp_path / ".config/systemd/user/dcnr-join.service"
    service.save()
    manager.start(service)
    assert "ProtectHome=tmpfs" in unit.read_text()
    lifecycle.remove(service)
    assert (unit.exists(), service.file.parent.exists()) == (False, False)
    calls = (tools / "calls").read_text()
    assert re.findall(r"--user (.*) dcnr-join.service", calls)[:3] == ["enable", "restart", "disable --now"]
    (tools / "failing").write_text("linger\n")
    assert "sudo loginctl enable-linger" in manager.persist()


def test_without_user_namespaces_the_unit_runs_with_a_warning(tools: Path, capsys: pytest.CaptureFixture[str]) -> None:
    service = defined("join")
    (tools / "systemctl").write_text('#!/bin/sh\n[ "$2" != restart ] || ! grep -rq PrivateUsers "$HOME/.config"\n')
    lifecycle.MANAGERS["systemd-user"].start(service)
    assert "access to your files" in capsys.readouterr().err
    assert "SystemCallFilter=" in Path(".config/systemd/user/dcnr-join.service").read_text()


def test_an_agent_runs_the_watchdog(tmp_path: Path, tools: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "<a & b>"))
    service, file = defined("join"), tmp_path / "Library/LaunchAgents/dcnr.join.plist"
    with monkeypatch.context() as patch:
        patch.setattr(sys, "platform", "darwin")
        manager = lifecycle.MANAGERS[lifecycle.choose_manager(system=False)]
    manager.start(service)
    agent = plistlib.loads(file.read_bytes())
    assert agent["ProgramArguments"] == [*THIS_VERSION, "service", "watch", str(service.file)]
    assert (agent["Label"], agent["KeepAlive"]) == ("dcnr.join", {"SuccessfulExit": False})
    manager.stop(service)
    assert not file.exists()
    assert (tools / "calls").read_text().splitlines()[-2:] == [
        f"launchctl bootstrap gui/{os.getuid()} {file}",
        f"launchctl bootout gui/{os.getuid()}/dcnr.join",
    ]


@pytest.mark.parametrize(("options", "nice"), [((), 19), (("--no-low-priority",), None)])
def test_an_agent_has_the_priority_of_its_pnode(options, nice, tmp_path: Path, tools: Path) -> None:
    lifecycle.MANAGERS["launchd"].start(defined("join", *options))
    assert plistlib.loads((tmp_path / "Library/LaunchAgents/dcnr.join.plist").read_bytes()).get("Nice") == nice


@pytest.mark.parametrize(
    ("command", "kind"),
    [
        ("join", "Standard"),
        ("join --no-low-priority", "Interactive"),
        ("pnode", "Standard"),
        ("pnode --no-low-priority", "Interactive"),
        ("gateway", "Interactive"),
    ],
)
def test_launchd_only_throttles_a_pnode_with_low_priority(command: str, kind: str, tmp_path: Path) -> None:
    lifecycle.MANAGERS["launchd"].start(defined(*command.split()))
    (file,) = (tmp_path / "Library/LaunchAgents").iterdir()
    assert plistlib.loads(file.read_bytes())["ProcessType"] == kind


def test_a_service_has_the_priority_that_its_home_remembers() -> None:
    settings.save(Path(defined("join").home), {"no_low_priority": True})
    assert not defined("join").has_low_priority
    assert defined("join", "--low-priority").has_low_priority
    assert defined("join", "--defaults").has_low_priority


def test_a_unit_is_replaced_by_an_install_that_takes_no_pipe(tools: Path) -> None:
    """That of the Rust coreutils takes none if the target exists."""
    (tools / "install").write_text(
        f'#!/bin/sh\nfor word; do [ ! -p "$word" ] || exit 1; done\nexec {shutil.which("install")} "$@"\n'
    )
    (tools / "install").chmod(0o755)
    for options in ((), ("--no-low-priority",)):
        service = defined("join", *options)
        lifecycle.MANAGERS["systemd-user"].start(service)
        unit = Path(".config/systemd/user/dcnr-join.service")
        assert (unit.read_text(), unit.stat().st_mode & 0o777) == (unit_text(service, None), 0o644)


@pytest.mark.parametrize(("warning", "version"), [("", 255), ("", 257), ("Allow the polkit action", 257)])
def test_an_installation_tells_whether_the_machine_stays_awake(warning, version, tools: Path, monkeypatch) -> None:
    def start_pnode(service: Service) -> None:
        home = Path(service.home)
        settings.save(home, {"keep_serving": True})
        (home / "lock").touch()
        Totals(warning=warning).save(home)

    (tools / "systemctl").write_text(f"#!/bin/sh\necho systemd {version}\n")
    monkeypatch.setattr(lifecycle, "install", start_pnode)
    result = dcnr("service", "install", "join", "--keep-serving")
    assert (result.exit_code, warning in result.stderr) == (0, True)
    assert ("The system allows --keep-serving" in result.stdout) == (not warning)
    assert ("automatic suspend" in result.stderr) == (version < 257)


def run(*words: str, code: int = 0) -> str:
    """Runs ``dcnr`` as a process, and returns all that it prints."""
    done = subprocess.run([*THIS_VERSION, *words], stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)
    assert done.returncode == code, done.stdout
    return done.stdout


@pytest.fixture
def _no_service_stays() -> Iterator[None]:
    yield
    for service in installed():
        lifecycle.remove(service)


@pytest.mark.trial
@pytest.mark.usefixtures("_no_service_stays")
def test_a_detached_service_survives_a_failed_replacement_and_a_crash() -> None:
    assert "does not start by itself" in run("service", "install", "orchestrator", "--listen", "127.0.0.1:0")
    with socket.create_server(("127.0.0.1", 0)) as taken:
        refusal = run("service", "install", "orchestrator", "--listen", str(taken.getsockname()[1]), code=1)
    assert "choose another --listen" in refusal
    (service,) = installed()
    assert service.arguments == ("--listen=127.0.0.1:0",)
    assert named_user(service.file.parent), "a restart at this moment would start a second watchdog"
    until(lambda: named_user(Path(service.home)))
    os.kill(named_user(Path(service.home)), signal.SIGKILL)
    until(lambda: "next start in" in service.file.with_name("output.log").read_text())
    assert "ended with status -9" in run("service", "logs", "-n", "1")
    assert json.loads(dcnr("service", "status", "--json").stdout)["running"]
    assert "identity and data stay" in dcnr("service", "uninstall").stdout
    assert (installed(), Path(service.home, "key").exists()) == ([], True)


@pytest.mark.trial
@pytest.mark.usefixtures("_no_service_stays")
def test_a_stopped_service_keeps_its_options_and_starts_again() -> None:
    run("service", "install", "orchestrator", "--listen", "127.0.0.1:0")
    (service,) = installed()
    first = named_user(Path(service.home))
    assert "runs already" in dcnr("service", "start").stdout
    assert named_user(Path(service.home)) == first != 0
    assert "is stopped" in dcnr("service", "stop").stdout
    assert (named_user(Path(service.home)), installed()) == (0, [service])
    assert "has been started" in run("service", "start", "orchestrator")
    assert named_user(Path(service.home)) not in (0, first)
    assert installed() == [service]


@pytest.mark.parametrize(("community", "is_replaced"), [(INVITE.community, True), ("b" * 64, False)])
def test_a_members_command_replaces_a_pnode_of_her_community_in_a_terminal(community: str, is_replaced: bool) -> None:
    home = joined_home()
    home.mkdir(parents=True)
    (home / COMMUNITY).write_text(json.dumps({"community": community, "addresses": [], "charters": []}))
    program = (
        "import pathlib, sys; from dcnr.runtime.home.home_lock import lock_home; "
        "lock_home(pathlib.Path(sys.argv[1])); print(flush=True); sys.stdin.read()"
    )
    words = sys.executable, "-c", program, home / "lock"
    with subprocess.Popen(words, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as foreground:
        foreground.stdout.readline()
        defined("join", str(INVITE))
        assert user_of(home) == (0 if is_replaced else foreground.pid)


def test_a_stopped_unit_does_not_start_at_boot(tmp_path: Path, tools: Path) -> None:
    service = replace(defined("gateway"), manager="systemd-user")
    service.save()
    lifecycle.MANAGERS[service.manager].start(service)
    assert dcnr("service", "stop").exit_code == 0
    assert "disable --now dcnr-gateway.service" in (tools / "calls").read_text()
    assert installed() == [service]


@pytest.mark.trial
@pytest.mark.usefixtures("_no_service_stays")
def test_a_service_that_has_left_its_community_is_not_restarted() -> None:
    service = replace(defined("join"), proven=True)
    service.save()
    run("service", "watch", str(service.file))
    assert "has not joined a community" in service.file.with_name("output.log").read_text()


@pytest.mark.trial
@pytest.mark.usefixtures("_no_service_stays")
def test_down_ends_every_process_of_a_detached_network(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("DCNR_UP_DETACH", "1")  # The detached process must not detach again.
    assert "network at 127.0.0.1:" in run("up", "--pnodes", "1", "--listen", "127.0.0.1:0", "--home", "network")
    assert "green" in dcnr("nodes").stdout
    watchdog = psutil.Process(json.loads(dcnr("service", "status", "--json").stdout)["pid"])
    processes = watchdog.children(recursive=True)
    assert len(processes) >= 3
    assert "does not run" in dcnr("down", "--home", "other").stdout
    assert "has stopped" in dcnr("down").stdout
    until(lambda: not any(map(is_alive, processes)))
    assert installed() == []


@pytest.mark.parametrize(
    ("recorded", "typed"),
    [
        ("git+https://me:token@example.org/dcnr.git@v1", "git+https://example.org/dcnr.git@v1"),
        ("git+ssh://git@example.org/dcnr.git", "git+ssh://git@example.org/dcnr.git"),
        ("git+file://localhost/home/me/dcnr", "dcnr-*-py3-none-any.whl"),
        ("/home/me/dcnr-1-py3-none-any.whl", "dcnr-*-py3-none-any.whl"),
    ],
)
def test_an_invite_names_a_source_that_others_can_use(tmp_path: Path, recorded: str, typed: str) -> None:
    (tmp_path / "source").write_text(f"{recorded}\n")
    _, install, join, *_ = volunteer_lines(str(INVITE), tmp_path)
    assert re.fullmatch(re.escape(f"  sh install {typed}").replace(r"\*", r"[\d.]+"), install)
    assert join == f"  ~/.local/bin/dcnr service install join '{INVITE}'"


def test_an_invite_names_the_installer_of_the_installed_version(tmp_path: Path) -> None:
    packaged = tmp_path / "current/lib/python3.11/site-packages/dcnr/install"
    packaged.parent.mkdir(parents=True)
    for path in (packaged, tmp_path / "current/install", tmp_path / "current/source"):
        path.touch()
    assert f"the file {packaged} " in volunteer_lines(str(INVITE), tmp_path / "env.1")[0]


@pytest.mark.trial
@pytest.mark.usefixtures("_no_service_stays")
def test_a_service_with_a_loopback_invite_of_another_machine_is_refused() -> None:
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        invite = replace(INVITE, addresses=(f"127.0.0.1:{closed.getsockname()[1]}",))
        refusal = run("service", "install", "join", str(invite), code=1)
    assert "means this machine, and no community accepts members there" in refusal
    assert "has ended at its start" in refusal
    assert installed() == []


def test_the_containers_run_commands_that_exist() -> None:
    for service in yaml.safe_load((ROOT / "compose.yaml").read_text())["services"].values():
        name, *arguments = service["command"]
        parser().commands[name].make_context(name, arguments)
    copied = re.findall(r"^COPY ([^-].*) \S+$", (ROOT / "Containerfile").read_text(), re.MULTILINE)
    sent = re.findall(r"^!(.*)$", (ROOT / ".dockerignore").read_text(), re.MULTILINE)
    assert set(" ".join(copied).split()) == set(sent)
    assert all((ROOT / name).exists() for name in sent)


@pytest.mark.trial(long=True)
@pytest.mark.usefixtures("_no_service_stays")
def test_a_founder_is_advised_once_and_a_standby_is_a_service() -> None:
    founder = "service", "install", "orchestrator", "--listen", "127.0.0.1:0", "--commands", "127.0.0.1:0"
    assert ["dcnr identity backup" in run(*founder) for _ in range(2)] == [True, False]
    invite = json.loads(run("invite", "--json"))["invite"]
    told = run(
        "service", "install", "standby", invite, "--listen", "127.0.0.1:0", "--http", "127.0.0.1:0", "--disk", "1G"
    )
    assert "service standby runs" in told
    run(*told.rpartition(" dcnr ")[2].split())
    until(lambda: "has a copy to serve from" in run("service", "logs", "standby"))
    run("service", "restart", "standby")
    until(lambda: "behind, serving copy" in run("status"))


def test_the_unit_of_a_pnode_without_low_priority_does_not_yield(tools):
    assert "CPUWeight" in unit_text(defined("join"), None)
    assert "CPUWeight" not in unit_text(defined("join", "--no-low-priority"), None)
