"""Options before the name of their subcommand."""

import pytest

from dcnr.cli.layers import _options_after_command, options
from dcnr.cli.main import parser
from dcnr.errors import Unreachable
from tests.cli.test_usage import dcnr


def test_every_group_passes_every_option_on_to_its_subcommand():
    for option in options(parser()):
        words = [option.parameter.opts[0]]
        if option.path and not option.parameter.is_flag:
            words.append(option.path[-1])  # A value may look like a subcommand.
        for position in range(1, len(option.path)):
            typed = [*option.path[:position], *words, *option.path[position:], "argument"]
            assert _options_after_command(parser(), typed) == [*option.path, *words, "argument"]


@pytest.mark.parametrize(
    ("line", "warning"),
    [
        ("invite --network there:1 list", ""),
        ("--network there:1 invite list", ""),
        ("invite --network there:1 list --network=there:1", ""),
        ("invite --for list --network there:1", ""),
        ("nodes --network=there:1 drain abcd", ""),
        ("people --json link --network there:1 list", ""),
        ("trust --network there:1 --days 3 issue abcd", ""),
        ("invite --uses 3 --network there:1 list", "--uses has no effect on `list`"),
        ("nodes --network there:1 --credit drain abcd", "--credit has no effect on `drain`"),
        ("people link --network there:1 --days 3 list", "--days has no effect on `list`"),
    ],
)
def test_the_network_before_a_subcommand_overrides_the_variable(line, warning, monkeypatch):
    def connect(address, **_):
        raise Unreachable(f"connecting to {address}")

    monkeypatch.setattr("dcnr.client.wiring.connect", connect)
    *warnings, error = dcnr(*line.split(), env={"DCNR_NETWORK": "other:1"}).stderr.splitlines()
    assert "connecting to there:1" in error
    assert warnings == ([f"warning: {warning}"] if warning else [])
