"""The command line with the packages that are installed in the working folder. Another ``PYTHONPATH`` would need other fork servers."""

import os
import sys

from dcnr.cli import main as cli


def main():
    sys.path.append(os.getcwd())
    cli.main()


if __name__ == "__main__":
    main()
