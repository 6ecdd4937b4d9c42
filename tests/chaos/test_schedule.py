"""A chaos run injects every fault, whatever its seed and its length."""

import argparse
import itertools

import pytest

import schedule

NAMES = ["fault-%02d" % number for number in range(35)]


def faults(*arguments):
    parser = argparse.ArgumentParser()
    schedule.add_options(parser)
    return schedule.faults(NAMES, parser.parse_args(arguments))


def test_the_shortest_run_has_every_fault_in_the_order_of_its_seed():
    first, again, other = (list(faults("--seconds", "0", "--seed", seed)) for seed in "112")
    assert sorted(first) == sorted(other) == NAMES
    assert first == again != other


def test_the_parts_of_a_run_have_every_fault_once():
    assert sorted(name for part in ("1/3", "2/3", "3/3") for name in faults("--once", "--seed", "1", "--part", part)) == NAMES


def test_a_long_run_repeats_the_faults():
    assert sorted(itertools.islice(faults("--seconds", "600"), 2 * len(NAMES))) == sorted(2 * NAMES)


def test_rejects_an_unknown_fault():
    with pytest.raises(SystemExit, match="Fault other is not available"):
        faults("--only", "fault-01,other")
