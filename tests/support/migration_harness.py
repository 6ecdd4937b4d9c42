"""Helpers for the tests of slot migration."""


def forbid_atomic_migration(cluster):
    """Makes Keyway use MIGRATE on servers that have atomic slot migration. A restart or `+@all` undoes it."""
    for node in cluster.live_nodes():
        with node.client() as c:
            for subcommand in ("migration", "migrateslots"):
                c("ACL", "SETUSER", node.user, "-cluster|" + subcommand)  # each server knows one of them at most


def set_gossip(nodes, on):
    """Without it, the nodes send no pings and miss broadcasts. Their replication and their leases still work."""
    for node in nodes:
        node("DEBUG", "PAUSE-CRON", int(not on))
        node("DEBUG", "DROP-CLUSTER-PACKET-FILTER", -1 if on else 1)
