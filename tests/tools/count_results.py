#!/usr/bin/python3
"""Reads JUnit reports from ctest and pytest, and prints "PASSED FAILED SKIPPED", the failures or the slowest tests."""

import argparse
import os
from xml.etree import ElementTree


def problems(case):
    return case.findall("failure") + case.findall("error")


def outcome(case):
    return "failed" if problems(case) else "skipped" if case.find("skipped") is not None else "passed"


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--failures", action="store_true", help="Print each failed test and its message instead of the counts")
    parser.add_argument("--slowest", type=int, metavar="N", help="Print the N slowest tests and their times instead of the counts")
    parser.add_argument("reports", nargs="+")
    options = parser.parse_args()
    cases = {
        case: "(%s) %s %s" % (os.path.basename(path), case.get("classname"), case.get("name"))
        for path in filter(os.path.exists, options.reports)
        for case in ElementTree.parse(path).iter("testcase")
    }
    if options.failures:
        for case in filter(problems, cases):
            print("FAILED %s: %s" % (cases[case], " ".join(problems(case)[0].get("message", "").split())[:300]))
    elif options.slowest:
        for seconds, title in sorted(((float(case.get("time", 0)), cases[case]) for case in cases), reverse=True)[: options.slowest]:
            print("%5.0f s %s" % (seconds, title))
    else:
        print(*map(list(map(outcome, cases)).count, ("passed", "failed", "skipped")))


if __name__ == "__main__":
    main()
