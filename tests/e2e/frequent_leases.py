"""The command line of an orchestrator that renews leases every second. A replica only learns from its lease that it may use a GPU."""

from dcnr.cli import main as cli
from dcnr.orchestrator.inference.replica import Replica

RENEWAL_S = 1.0


def main():
    update = Replica.update

    def update_and_renew(replica, states, effects):
        return update(replica, states, effects) or effects.now - replica.asked_at >= RENEWAL_S

    Replica.update = update_and_renew
    cli.main()


if __name__ == "__main__":
    main()
