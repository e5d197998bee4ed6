"""The command line of a PNode whose GPU returns a second after other work has needed its memory."""

from dcnr.base.limits import LIMITS
from dcnr.cli import main as cli


def main():
    object.__setattr__(LIMITS, "gpu_return_s", 1.0)
    cli.main()


if __name__ == "__main__":
    main()
