"""An Ethernet switch that delays every frame, for kernels without ``netem``: ``python delay_line.py SECONDS PORT...``."""

import select
import socket
import sys
import time
from collections import deque

ALL_PROTOCOLS, SOL_PACKET, PACKET_VNET_HDR, SO_RCVBUFFORCE = 3, 263, 15, 33
OFFLOAD_BYTES = 10
"""Size of the header before each frame, which passes on that the sender has left checksums and segmentation to its network card."""


def open_port(name):
    port = socket.socket(socket.AF_PACKET, socket.SOCK_RAW)
    port.setsockopt(SOL_PACKET, PACKET_VNET_HDR, 1)
    port.setsockopt(socket.SOL_SOCKET, SO_RCVBUFFORCE, 64 << 20)
    port.bind((name, ALL_PROTOCOLS))
    return port


def main():
    delay_s, ports = float(sys.argv[1]), [open_port(name) for name in sys.argv[2:]]
    port_of, waiting = {}, deque()
    print("ready", flush=True)  # noqa: T201
    while True:
        readable, _, _ = select.select(ports, [], [], max(waiting[0][0] - time.monotonic(), 0) if waiting else None)
        for port in readable:
            frame, (_, _, direction, *_) = port.recvfrom(1 << 18)
            if direction != socket.PACKET_OUTGOING:
                target, source = (frame[at : at + 6] for at in (OFFLOAD_BYTES, OFFLOAD_BYTES + 6))
                port_of[source] = port
                targets = [port_of[target]] if target in port_of else [one for one in ports if one is not port]
                waiting.append((time.monotonic() + delay_s, frame, targets))
        while waiting and waiting[0][0] <= time.monotonic():
            _, frame, targets = waiting.popleft()
            for port in targets:
                port.send(frame)


if __name__ == "__main__":
    main()
