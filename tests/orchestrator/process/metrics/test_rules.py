"""The files for Prometheus in examples/monitoring."""

import pytest
import yaml

from tests.orchestrator.process.metrics.scraping import EXAMPLES, promtool


def test_promtool_accepts_the_configuration_and_the_rules():
    promtool("check", "config", EXAMPLES / "prometheus.yml")
    promtool("check", "rules", "--lint-fatal", EXAMPLES / "alerts.yml")


@pytest.mark.trial
def test_each_alert_fires_when_it_should_and_not_otherwise():
    promtool("test", "rules", EXAMPLES / "alerts_test.yml")
    [group] = yaml.safe_load((EXAMPLES / "alerts.yml").read_text())["groups"]
    tests = yaml.safe_load((EXAMPLES / "alerts_test.yml").read_text())["tests"]
    fired = {case["alertname"] for test in tests for case in test.get("alert_rule_test", ()) if case["exp_alerts"]}
    assert fired == {rule["alert"] for rule in group["rules"]}
