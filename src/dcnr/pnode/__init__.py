"""The PNode's state machine: hosts VNodes, contributes gradients, serves models and keeps snapshots. Start with ``pnode.py``."""
