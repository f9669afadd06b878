"""A small bound of the model check. `make model-check` runs the full one."""

from __future__ import annotations

import ast
import inspect

import pytest

from support.repository import ROOT
from tools.model_check import oracle, worlds
from tools.model_check.limits import NAMES
from tools.model_check.properties import Report
from tools.model_check.run import Bound, check

BOUNDS = {
    "one fault": Bound(1, -1),
    "one event": Bound(0, 0, (3,)),
    "one fault and lost evidence": Bound(2, -1, (3,), only_with_loss=True),
}


@pytest.mark.parametrize("bound", BOUNDS)
def test_no_counterexample(bound):
    report = Report()
    for task in BOUNDS[bound].worlds():
        report.add(check(task))
    assert not report.counterexamples, "\n\n".join(report.counterexamples[:5])
    assert report.counts["decisions"] > 1000


@pytest.mark.parametrize("module", [oracle, worlds])
def test_oracle_imports_nothing_from_the_product(module):
    nodes = list(ast.walk(ast.parse(inspect.getsource(module))))
    imported = {node.module for node in nodes if isinstance(node, ast.ImportFrom)}
    imported |= {alias.name for node in nodes if isinstance(node, ast.Import) for alias in node.names}
    ours = {name for name in imported if name.startswith(("memberflow", "activities", "workflows", "tools"))}
    assert ours <= {worlds.__name__}


def test_every_limit_is_listed_under_the_guarantees():
    design = (ROOT / "docs" / "design.md").read_text()
    guarantees = design.partition("## Guarantees and their limits")[2].partition("\n## ")[0]
    assert [name for name in NAMES if f"**{name}.**" not in guarantees] == []
