"""The command line of a gateway whose ballots have short answers. An untrained model goes on to the limit, and so does its rival."""

from dcnr.cli import main as cli
from dcnr.config import LIMITS

BALLOT_TOKENS = 48


def main():
    object.__setattr__(LIMITS, "ballot_tokens", BALLOT_TOKENS)
    cli.main()


if __name__ == "__main__":
    main()
