"""The command line on a machine whose clock and power supply are files in the folder ``FAKE_MACHINE``."""

import os
from pathlib import Path

from dcnr.cli.main import main
from dcnr.runtime.home import sensors

if __name__ == "__main__":
    sensors.POWER_SUPPLIES = folder = Path(os.environ["FAKE_MACHINE"])
    sensors.unix_s = lambda: (folder / "clock").stat().st_mtime
    main()
