"""``dcnr`` as a version that no longer works with the oldest supported version."""

from dcnr.base.limits import VERSION
from dcnr.cli import main as cli
from dcnr.runtime.transport.grpc import version_gate


def main():
    version_gate.OLDEST_VERSION = VERSION
    cli.main()


if __name__ == "__main__":
    main()
