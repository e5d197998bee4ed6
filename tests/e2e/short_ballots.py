"""The command line of a gateway whose ballots have short answers. An untrained model goes on to the limit, and so does its rival."""

from dcnr.base.limits import LIMITS
from dcnr.cli import main as cli

BALLOT_TOKENS = 48


def main():
    object.__setattr__(LIMITS, "ballot_tokens", BALLOT_TOKENS)
    cli.main()


if __name__ == "__main__":
    main()
