#!/usr/bin/python3
"""Reads JUnit reports from ctest and pytest, and prints "PASSED FAILED SKIPPED" or the failures."""

import argparse
import os
from xml.etree import ElementTree


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--failures", action="store_true", help="Print each failed test and its message instead of the counts")
    parser.add_argument("reports", nargs="+")
    options = parser.parse_args()
    counts = {"passed": 0, "failed": 0, "skipped": 0}
    for path in filter(os.path.exists, options.reports):
        for case in ElementTree.parse(path).iter("testcase"):
            problems = case.findall("failure") + case.findall("error")
            counts["failed" if problems else "skipped" if case.find("skipped") is not None else "passed"] += 1
            if problems and options.failures:
                message = " ".join(problems[0].get("message", "").split())[:300]
                print("FAILED (%s) %s %s: %s" % (os.path.basename(path), case.get("classname"), case.get("name"), message))
    if not options.failures:
        print(*counts.values())


if __name__ == "__main__":
    main()
