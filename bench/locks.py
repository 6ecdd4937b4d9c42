"""`./dev bench locks`: runs the lock workloads of `./dev bench meta`."""

import meta


def main(args):
    meta.main(["--only", "lock*"] + args)
