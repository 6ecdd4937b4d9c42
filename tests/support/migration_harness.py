"""Helpers for the tests of slot migration."""


def forbid_atomic_migration(cluster):
    """Makes Keyway use MIGRATE on servers that have atomic slot migration. A restart or `+@all` undoes it."""
    for node in cluster.live_nodes():
        with node.client() as c:
            for subcommand in ("migration", "migrateslots"):
                c("ACL", "SETUSER", "default", "-cluster|" + subcommand)  # each server knows one of them at most
