"""Makes machines of a running community members' own."""


def make_members(client, peers, name="Olga"):
    """Adds a person who accepts these machines, and returns her personal key. ``client``: a producer's."""
    key = client.add_person(name).key
    for peer in peers:
        client.propose_machine(peer, name)
        client.decide_machine(key, peer)
    return key
