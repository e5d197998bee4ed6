"""The real Prometheus scrapes every role of a network that trains, loses a PNode and restarts its orchestrator."""

import csv
import json
import math
import re
import subprocess
from contextlib import contextmanager, suppress
from urllib.parse import urlencode

import pytest
import yaml
from typer.testing import CliRunner

import dcnr
from dcnr.cli.main import app
from dcnr.protocol.session.events import CheckpointCommitted, Evaluated, Placed, Replaying, StepDone
from dcnr.runtime.local.supervisor import LocalNetwork, OrchestratorSetup
from tests.e2e.following import ENDLESS, Following, recorded
from tests.e2e.processes import hosts
from tests.orchestrator.process.metrics.scraping import EXAMPLES, free_address, get, program, promtool, scrape
from tests.waiting import until

pytestmark = pytest.mark.trial


NAME = 'a"} 1 \\n <b>{x="ü'
"""A session's name, which must stay the value of one label."""
BATCH, CONTEXT = 4, 16


@contextmanager
def prometheus(folder, targets):
    """Runs Prometheus with the example's configuration and these ``targets`` by job. Yields a function that answers a query."""
    config = yaml.safe_load((EXAMPLES / "prometheus.yml").read_text())
    config["global"] = {"scrape_interval": "500ms", "evaluation_interval": "500ms"}
    config["rule_files"] = [str(EXAMPLES / name) for name in config["rule_files"]]
    for job in config["scrape_configs"]:
        job["static_configs"] = [{"targets": targets[job["job_name"]]}]
    (folder / "prometheus.yml").write_text(yaml.safe_dump(config))
    address, log = free_address(), folder / "prometheus.log"
    options = ["--config.file=prometheus.yml", "--storage.tsdb.path=series", f"--web.listen-address={address}"]
    with (
        log.open("w") as output,
        subprocess.Popen([program("prometheus"), *options], cwd=folder, stderr=output) as child,
    ):

        def query(expression):
            assert child.poll() is None, log.read_text()
            with suppress(OSError):  # It is starting.
                return json.loads(get(address, f"/api/v1/query?{urlencode({'query': expression})}"))["data"]["result"]
            return []

        try:
            yield query
        finally:
            child.kill()


def exported(local, run, file):
    result = CliRunner().invoke(app, ["session", "export", run.id, "--output", str(file), "--network", local.address])
    assert result.exit_code == 0, result.output
    return list(csv.DictReader(file.read_text().splitlines()))


def train(net, folder, steps, **options):
    text = folder / "text.txt"
    text.write_text("".join(f"The number {n} follows {n - 1}.\n" for n in range(500)))
    model = dcnr.templates.gpt(layers=1, dim=32, heads=2, vocab=300, context=CONTEXT)
    return net.train(model, data=str(text), tokenizer="bytes", steps=steps, batch_size=BATCH, eval_batches=1, **options)


@pytest.mark.timeout(200)
def test_prometheus_scrapes_every_role_and_the_dashboard_has_data(tmp_path):
    program("prometheus")
    orchestrator, pnode, gateway = (free_address() for _ in range(3))
    targets = {"dcnr-orchestrator": [orchestrator], "dcnr-pnode": [pnode], "dcnr-gateway": [gateway]}
    options = {
        "orchestrator_setup": OrchestratorSetup(mirror=str(tmp_path / "mirror")),
        "gateway": ("--listen", gateway),
    }
    with (
        prometheus(tmp_path, targets) as query,
        LocalNetwork(
            tmp_path / "net", 1, metrics=[("--metrics", orchestrator), ("--metrics", pnode)], **options
        ) as local,
        dcnr.connect(local.address) as net,
    ):
        until(lambda: len(query("count_over_time(up[1m]) > 1 and up == 1")) == 3)
        run = train(net, tmp_path, ENDLESS, checkpoint_every=5, eval_every=5, name=NAME)
        Following(run).until(Evaluated)
        working = scrape(pnode)
        assert working["dcnr_pnode_state", "working"] == 1
        assert working["dcnr_pnode_vnodes"] >= len(run.info().placement)
        assert working["dcnr_pnode_sent_bytes_total"] > 0
        assert working["dcnr_pnode_received_bytes_total"] > 0
        assert scrape(orchestrator)["dcnr_pnodes", "working"] == 1
        for address in (orchestrator, pnode, gateway):
            promtool("check", "metrics", text=get(address))
        until(lambda: query("dcnr_session_validation_loss"))
        assert [series["metric"]["name"] for series in query("dcnr_session_loss")] == [NAME]
        during = f"@ {query('dcnr_session_validation_loss')[0]['value'][0]}"
        run.suspend()
        get(gateway, "/v1/completions", json.dumps({"model": run.id, "prompt": "The", "max_tokens": 2}).encode())
        until(lambda: query("dcnr_first_token_seconds_count > 0"))
        until(lambda: query("count_over_time(dcnr_http_requests_total{path='/v1/completions'}[1m]) > 1"))
        until(lambda: not query("dcnr_session_step"))  # So a suspended session cannot count as stalled.

        panels = json.loads((EXAMPLES / "dashboard.json").read_text())["panels"]
        for expression in (target["expr"] for panel in panels for target in panel.get("targets", ())):
            if "dcnr_standby" in expression:  # This network is no community. test_standby_pages.py checks these.
                continue
            timed = re.sub(r"dcnr_session_\w+", rf"\g<0> {during}", expression).replace("$__rate_interval", "5m")
            assert any(math.isfinite(float(series["value"][1])) for series in query(timed)), expression
        for name in set(
            re.findall(
                r"dcnr_(?!standby|single_copy|certificate|trust|charter)\w+", (EXAMPLES / "alerts.yml").read_text()
            )
        ):
            assert query(f"last_over_time({name}[5m])"), name
        served = re.findall(r"# TYPE (dcnr_\w+)", get(orchestrator) + get(pnode))
        guide = (EXAMPLES.parents[1] / "docs" / "guides" / "monitoring.md").read_text()
        assert [name for name in served if f"`{name}`" not in guide] == []


@pytest.mark.timeout(200)
def test_counters_and_the_export_have_each_step_once_after_a_rollback_and_restarts(tmp_path):
    address = free_address()
    with (
        LocalNetwork(tmp_path / "net", 1, metrics=[("--metrics", address)]) as local,
        dcnr.connect(local.address) as net,
    ):
        run = train(net, tmp_path, ENDLESS, checkpoint_every=20, eval_every=20)
        following = Following(run)
        following.until(Evaluated)
        local.kill(*hosts(local, run))
        until(lambda: run.info().state == "waiting")
        lost_at, waiting = run.info().step, scrape(address)
        assert (waiting["dcnr_sessions", "waiting"], waiting["dcnr_pnodes", "gone"]) == (1, 1)
        assert waiting["dcnr_session_step", "", run.id] == waiting["dcnr_training_steps_total"] == lost_at
        assert len(exported(local, run, tmp_path / "waiting.csv")) == lost_at
        local.start_pnode(0)
        following.until_regained()
        following.suspend()
        done, found = len(following.all(StepDone)), scrape(address)
        assert (found["dcnr_training_steps_total"], found["dcnr_training_tokens_total"]) == (
            done,
            done * BATCH * CONTEXT,
        )
        assert found["dcnr_recoveries_total", "rollback"] == 1
        replayed = sum(event.last - event.first + 1 for event in recorded(net, run, Replaying))
        assert found["dcnr_training_steps_rolled_back_total"] == replayed
        stored = sum(event.size_bytes for event in recorded(net, run, CheckpointCommitted))
        assert found["dcnr_checkpoint_bytes_total"] == stored > 0
        short = train(net, tmp_path, 10, checkpoint_every=5, eval_every=5)
        short.wait(progress=False)
        before = exported(local, short, tmp_path / "before.csv")
        assert all(float(row["unix_s"]) > 0 for row in before)
        evaluated = {int(row["step"]): float(row["validation/loss"]) for row in before if row["validation/loss"]}
        assert evaluated == {event.step: event.loss for event in recorded(net, short, Evaluated)} != {}

        run.resume()
        Following(run).until_step(done + 2)
        local.kill_orchestrator()
        local.start_orchestrator()
        Following(run).until_further_step()
        run.suspend()
        # On a busy machine the new process may roll back instead of adopting the session.
        starts = [json.loads(record.data)["step"] for record in net.events() if record.kind == "adopted"]
        first = starts[0] if starts else recorded(net, run, Placed)[0].base_step
        assert scrape(address)["dcnr_training_steps_total"] == run.info().step - first
        assert exported(local, short, tmp_path / "after.csv") == [row | {"unix_s": ""} for row in before]
        rows = exported(local, run, tmp_path / "long.csv")
        assert [int(row["step"]) for row in rows] == list(range(1, run.info().step + 1))
        assert [float(row["train/loss"]) for row in rows[:done]] == [event.loss for event in following.all(StepDone)]
