"""The command line of a PNode whose KV caches grow again a second after other work has needed their memory."""

from dcnr.base.limits import LIMITS
from dcnr.cli import main as cli


def main():
    object.__setattr__(LIMITS, "kv_cache_restore_s", 1.0)
    cli.main()


if __name__ == "__main__":
    main()
