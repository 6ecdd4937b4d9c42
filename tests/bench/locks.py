"""`./dev bench locks`: the rows of `./dev bench meta` that are about locks."""

import meta


def main(words):
    meta.main(["--only", "lock*"] + words)
