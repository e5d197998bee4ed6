"""What ``dcnr train --vote`` refuses before it looks for a network."""

import pytest
from typer.testing import CliRunner

from dcnr.cli.main import app


@pytest.mark.parametrize(
    ("words", "reason"),
    [("community --detach", "cannot be combined with --detach"), ("community-v1", "needs --data community")],
)
def test_options_with_which_no_vote_would_follow_are_refused(words, reason):
    done = CliRunner().invoke(app, ["train", "base", "--lora", "--vote", "--data", *words.split()])
    assert (done.exit_code, reason in done.output) == (2, True)
