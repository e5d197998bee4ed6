"""Networking: gRPC links and services, discovery on the LAN, and port mapping at routers."""
