"""The command line with the packages that are installed in the working folder. Another ``PYTHONPATH`` would need other fork servers."""

import os
import sys

from dcnr.cli import main as cli
from dcnr.model.io import node_packages


def main():
    sys.path.append(os.getcwd())
    node_packages.install.cache_clear()  # The fork server may have looked for packages already.
    cli.main()


if __name__ == "__main__":
    main()
