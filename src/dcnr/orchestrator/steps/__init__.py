"""The parts that both training strategies share: tracking of steps, tickets of hosts, checkpoints and peer snapshots."""
