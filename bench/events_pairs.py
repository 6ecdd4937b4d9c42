"""Pairs of faults on the two hosts of one shard, for `./dev bench events`.

A name describes its pair completely, so it does not depend on the seed: FAULT+GAP+FAULT[+MIGRATION], as in
`primary-restart+1.2+replica-lost-host+migration`. The roles are those before the first fault. The gap is in seconds,
and starts when the first fault is over, or has become permanent.
"""

import random
import re
import signal
import time

import events_list
from events_list import Event

ROLES = ("primary", "replica")
TEMPORARY = {
    "stall": lambda side, node: side.stall(2, node),
    "packet-loss": lambda side, node: side.drop_packets(node, 0.5),
    "partition": lambda side, node: side.drop_packets(node, 3),
    "restart": lambda side, node: side.restart(node),
    "clean-restart": lambda side, node: side.restart(node, signal.SIGTERM),
    "planned-failover": lambda side, node: events_list.planned_failover(side),
}
PERMANENT = {
    "crash": lambda side, node: side.kill(node),
    "lost-host": lambda side, node: side.lose_host(node),
}
FAULTS = {**TEMPORARY, **PERMANENT}
MIGRATIONS = {"migration": (0, 1), "import": (1, 0), "migration-elsewhere": (1, 2)}  # the source and the target shard
_FAULT = "(%s)-(%s)" % ("|".join(ROLES), "|".join(FAULTS))
NAME = re.compile(r"%s\+(\d+(?:\.\d+)?)\+%s(?:\+(%s))?" % (_FAULT, _FAULT, "|".join(MIGRATIONS)))


def find(name):
    """Returns the Event of a pair. Returns None if the name is invalid, or if the pair is impossible or leaves no copy."""
    match = NAME.fullmatch(name)
    if not match:
        return None
    first_role, first, gap_s, second_role, second, migration = match.groups()
    if first in PERMANENT and (second in PERMANENT or second_role == first_role):
        return None
    if second == "planned-failover" or (first_role, first) == ("replica", "planned-failover"):
        return None  # it needs a healthy shard

    def run(side):
        side.add_expiring_keys()
        if migration:
            side.begin_migration(*MIGRATIONS[migration])
        FAULTS[first](side, getattr(side, first_role))
        time.sleep(float(gap_s))
        if migration:
            side.resume_migration()
        FAULTS[second](side, getattr(side, second_role))

    return Event("A pair", run, compares_errors=False, may_stay_down=True)


def generate(seed, count):
    """Returns the names of `count` pairs. A higher count only appends names.

    Most pairs hit both hosts, and about half end with a permanent fault, because those can leave a shard down.
    """
    rng, names = random.Random(seed), []
    while len(names) < count:
        first_role, other_role = rng.sample(ROLES, 2)
        second_role = other_role if rng.random() < 0.8 else first_role
        first, second = rng.choice(list(FAULTS)), rng.choice(list(rng.choice([TEMPORARY, PERMANENT])))
        name = "%s-%s+%.1f+%s-%s" % (first_role, first, rng.uniform(0.2, 3), second_role, second)
        if rng.random() < 0.4:
            name += "+" + rng.choice(list(MIGRATIONS))
        if find(name) and name not in names:
            names.append(name)
    return names
