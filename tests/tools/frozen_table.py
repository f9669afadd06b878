"""Print the results table of `make frozen` from pytest's JUnit XML reports."""

from __future__ import annotations

import sys
from collections import Counter, defaultdict
from xml.etree import ElementTree as ET

#: The gRPC status of a request that its recipient accepted after being thawed.
ACCEPTED = "OK"


def properties(testcase: ET.Element) -> dict[str, str]:
    """Return the properties that a test recorded."""
    return {element.attrib["name"]: element.attrib["value"] for element in testcase.iter("property")}


def has_failed(testcase: ET.Element) -> bool:
    return testcase.find("failure") is not None or testcase.find("error") is not None


def main(reports: list[str]) -> None:
    """Print one row per scenario, with its runs, its failures, and etcd's responses to the frozen request."""
    runs, failures = Counter[str](), Counter[str]()
    responses: defaultdict[str, Counter[str]] = defaultdict(Counter)
    for report in reports:
        for testcase in ET.parse(report).iter("testcase"):
            recorded = properties(testcase)
            scenario = recorded.get("scenario")
            if scenario is None:
                continue
            runs[scenario] += 1
            failures[scenario] += has_failed(testcase)
            responses[scenario][recorded.get("response") or "no response"] += 1
    print("| scenario | runs | failures | frozen request accepted | other responses |")
    print("|---|---|---|---|---|")
    for scenario, counts in responses.items():
        others = ", ".join(f"{count} {code}" for code, count in counts.most_common() if code != ACCEPTED)
        print(f"| {scenario} | {runs[scenario]} | {failures[scenario]} | {counts[ACCEPTED]} | {others or '-'} |")


if __name__ == "__main__":
    main(sys.argv[1:])
