"""Identity and authorization of peers, gossip and failure detection, reachability, and an orchestrator's roster of PNodes."""
