"""All that acts for the state machines: sockets, files, clocks and child processes. Start at ``driver/driver.py``.

- ``process``: what every kind of process does at its start and end, such as joining its community.
- ``transport``: gRPC links, calls and relays; discovery in a LAN, and port mapping.
- ``store``: the object store in a folder or a bucket, with its mirror, standbys and backups.
- ``data_service``: gives PNodes examples and weights by reference.
- ``home``: a process's folder with its disk limit and logs; the machine's clocks and sensors.
- ``local``: a network of child processes on one machine, for ``dcnr up`` and ``dcnr.local``.
- ``driver``: the asyncio loop that performs a state machine's effects, and the ports that it needs.
"""
