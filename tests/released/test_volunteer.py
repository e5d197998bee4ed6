"""The home and the installed service of a volunteer of version 0.3 mean what they meant."""

import json

from dcnr.cli.service.definition import load
from dcnr.cli.service.unit import unit_text
from tests.cli.test_join import home
from tests.cli.test_limits import limits, run, started
from tests.released import FOLDER

__all__ = ["home", "started"]


def test_an_installed_service_starts_the_pnode_with_its_settings_and_totals(home, started, monkeypatch):
    files = json.loads((FOLDER / "volunteer.json").read_text())
    files["service.json"]["home"] = str(home)
    for name, content in files.items():
        (home / name).write_text(json.dumps(content))
    with monkeypatch.context() as patch:
        patch.setattr("os.environ", {})  # The service replaces variables.
        run("service", "run", str(home / "service.json"))  # The command in the unit.
    expected = {
        "home": home,
        "threads": 1,
        "memory_bytes": 1 << 30,
        "device": "cpu",
        "gpu_memory_bytes": 2 << 30,
        "portable": True,
        "cache_limit_bytes": 1 << 30,
        "up_bytes_per_s": 500 << 10,
        "down_bytes_per_s": 2 << 20,
        "listen": "127.0.0.1:0",
        "relay": True,
        "name": "attic",
        "low_priority": False,
    }
    assert expected.items() <= started[0].items()
    assert len(limits()) == 10
    assert limits().items() <= files["join.json"].items()
    assert files["status.json"].items() <= json.loads(run("limits", "--json"))["totals"].items()
    assert f'BindPaths="{home}"' in unit_text(load(home / "service.json"), None)
