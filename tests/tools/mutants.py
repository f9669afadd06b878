"""
Delete each entry of the guards and of the preflight's lists in turn, and run the tests of the rules: `make mutants`.

Exits with code 1 if the tests still pass without some entry. Either that entry lacks a test, or another one covers it.
"""

from __future__ import annotations

import argparse
import ast
import importlib.util
import os
import sys
from collections.abc import Iterator
from multiprocessing import get_context
from typing import NamedTuple

import pytest

from support.repository import ROOT

#: The lists to mutate, by module.
LISTS = {
    "memberflow.membership.rules.guards": ("ADD", "PROMOTE", "REMOVE", "MOVE", "ROLLBACK", "DISARM", "STOP"),
    "memberflow.membership.preflight.checks": ("REQUEST", "PREDICTION", "CLIENTS"),
}
# Only tests of behavior count. The test that compares docs/rules.md with the guards would notice every deletion.
TOPICS = ("guards", "hazards", "stop_rules", "join_rules", "removal_rules", "health_rules", "preflight_lists")
TESTS = [str(ROOT / "tests" / "unit" / f"test_{topic}.py") for topic in TOPICS]
# These tests need neither the harness nor most plugins, which would triple the time of each run.
_PLUGINS = [f"-pno:{name}" for name in ("cacheprovider", "hypothesispytest", "xdist", "anyio")]


class Mutant(NamedTuple):
    name: str
    module: str
    source: str


def mutants() -> Iterator[Mutant]:
    for module, lists in LISTS.items():
        tree = ast.parse((ROOT / f"{module.replace('.', '/')}.py").read_text())
        values = {node.target.id: node.value for node in tree.body if isinstance(node, ast.AnnAssign)}
        for name in lists:
            for entries, index in _positions(values[name].elts):
                entry = entries.pop(index)
                yield Mutant(f"{name}: {ast.unparse(entry)} (line {entry.lineno})", module, ast.unparse(tree))
                entries.insert(index, entry)


def _positions(entries: list[ast.expr], start: int = 0) -> Iterator[tuple[list[ast.expr], int]]:
    """Yield the position of each rule, including those in an `only_if`, whose first argument is its condition."""
    for index in range(start, len(entries)):
        if isinstance(entries[index], ast.Call):
            yield from _positions(entries[index].args, 1)
        else:
            yield entries, index


def run_tests(mutant: Mutant | None) -> pytest.ExitCode:
    """Run the tests on this mutant, or on the real code. The process must not have imported the rules yet."""
    if mutant:
        package, _, name = mutant.module.rpartition(".")
        module = sys.modules[mutant.module] = importlib.util.module_from_spec(importlib.util.find_spec(mutant.module))
        exec(mutant.source, module.__dict__)
        setattr(sys.modules[package], name, module)
    os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
    return pytest.main(["-x", "--tb=no", "--noconftest", *_PLUGINS, *TESTS])


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("words", nargs="*", help="delete only the entries whose list or name contains one of these")
    words = parser.parse_args().words
    chosen = [mutant for mutant in mutants() if not words or any(word in mutant.name for word in words)]
    with get_context("fork").Pool(maxtasksperchild=1) as pool:
        if pool.apply(run_tests, [None]) != pytest.ExitCode.OK:
            sys.exit("The tests fail without any deletion. Run `make test` to see why.")
        survivors = 0
        for mutant, result in zip(chosen, pool.imap(run_tests, chosen), strict=True):
            is_noticed = result == pytest.ExitCode.TESTS_FAILED
            survivors += not is_noticed
            print(f"{'noticed ' if is_noticed else 'SURVIVED'} {mutant.name}", flush=True)
    print(f"{len(chosen) - survivors} of {len(chosen)} deletions were noticed")
    return int(bool(survivors))


if __name__ == "__main__":
    sys.exit(main())
