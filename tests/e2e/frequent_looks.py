"""The command line of a process that looks at its addresses twice a second, and asks its router again after five seconds."""

from dcnr.base.limits import LIMITS
from dcnr.cli import main as cli


def main():
    object.__setattr__(LIMITS, "reach_look_s", 0.5)
    object.__setattr__(LIMITS, "reach_interval_s", 10.0)
    cli.main()


if __name__ == "__main__":
    main()
