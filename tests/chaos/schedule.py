"""Chooses the order of the faults in a chaos run. A run injects every fault at least once, however short it is."""

import argparse
import random
import time


def parse_part(text):
    """Converts "K/N" to (K, N)."""
    part, _, parts = text.partition("/")
    if not (part.isdigit() and parts.isdigit() and 1 <= int(part) <= int(parts)):
        raise argparse.ArgumentTypeError("expected K/N, such as 1/3")
    return int(part), int(parts)


def add_options(parser):
    """Adds the options that faults() reads to an ArgumentParser."""
    duration = parser.add_mutually_exclusive_group()
    duration.add_argument("--seconds", type=float, default=1800, help="Repeat the faults for this long (default: %(default)s)")
    duration.add_argument("--once", action="store_const", dest="seconds", const=0, help="Inject each fault once")
    parser.add_argument("--seed", type=int, default=random.SystemRandom().randrange(1 << 32), help="Choose the faults with this seed (default: random)")
    parser.add_argument("--only", type=lambda text: text.split(","), metavar="FAULT,...", help="Inject only these faults")
    parser.add_argument("--part", type=parse_part, default=(1, 1), metavar="K/N", help="Divide the faults among N runs with the same seed, and be run K")


def check_only(names, options):
    if unknown := sorted(set(options.only or ()) - set(names)):
        raise SystemExit("chaos: Fault %s is not available. Choose from: %s" % (", ".join(unknown), ", ".join(names)))


def faults(names, options):
    """
    Returns an iterator over the faults to inject, in rounds that have each selected fault once, in a new order. The first
    round is always complete. Exits with a message if --only has a fault that is not in `names`.
    """
    check_only(names, options)
    rng, (part, parts) = random.Random(options.seed), options.part
    selected = options.only or list(names)
    selected = rng.sample(selected, len(selected))[part - 1 :: parts]

    def rounds():
        deadline = time.monotonic() + options.seconds
        yield from selected
        while selected:
            for name in rng.sample(selected, len(selected)):
                if time.monotonic() >= deadline:
                    return
                yield name

    return rounds()
