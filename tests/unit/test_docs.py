"""The documents and the code agree, and files keep a readable size."""

from __future__ import annotations

import ast
import re
import tomllib
from pathlib import Path

import pytest
from typer.main import get_command

from memberflow.__main__ import app
from memberflow.client import errors as codes
from memberflow.membership.failures import Failure, runbook_link
from support.harness.etcd_versions import MINORS, patch_version
from tools.write_reference import PAGES, render, schemas

ROOT = Path(__file__).parents[2]
README = ROOT / "README.md"
CHANGELOG = ROOT / "CHANGELOG.md"
REFERENCE = ROOT / "docs" / "reference.md"
RUNBOOK = ROOT / "docs" / "runbook.md"
CONTRIBUTING = ROOT / "CONTRIBUTING.md"
# In a linked worktree of Git `.git` is a file, with the path of the repository in it.
SKIPPED = ("build", "node_modules", "__pycache__", ".git")

# Of the README, and of all pages in `docs/` together.
README_WORDS = 700
PAGES_WORDS = 10_200
# The whole product, without generated files.
OUTSIDE = ("tests", "deploy")
PRODUCT_LINES = 20_000
PRODUCT_FILES = 160
FUNCTION_LINES = 50


def files(pattern="*"):
    """The repository's own files: nothing hidden but `.ci`, nothing built."""
    for path in sorted(ROOT.rglob(pattern)):
        parts = path.relative_to(ROOT).parts
        hidden = any(part.startswith(".") and part != ".ci" for part in parts[:-1])
        if path.is_file() and not hidden and not any(part in SKIPPED or part.endswith(".egg-info") for part in parts):
            yield path


def documents():
    yield from (README, CHANGELOG, CONTRIBUTING, ROOT / "deploy" / "README.md")
    yield ROOT / "memberflow" / "local" / "etcd" / "README.md"
    yield from sorted((ROOT / "docs").rglob("*.md"))


def prose(text):
    """Markdown without its blocks and spans of code."""
    return re.sub(r"`[^`\n]*`", "", re.sub(r"^ *(```|~~~).*?^ *\1", "", text, flags=re.DOTALL | re.MULTILINE))


# ---- README, reference, contributing ----


def unnamed(names, text, before):
    """Those that the text has neither after one of the words in `before` nor first in a span of code."""
    return [name for name in names if not re.search(rf"(?:{before} |`){re.escape(name)}(?![\w-])", text)]


def exit_codes():
    return {value for name, value in vars(codes).items() if name.isupper() and isinstance(value, int)}


def untold_codes(text):
    """Exit codes that are not told after the words "exit code", up to the next heading."""
    parts = re.findall(r"exit codes?\b.*?(?=^#|\Z)", text, flags=re.IGNORECASE | re.DOTALL | re.MULTILINE)
    told = {int(number) for part in parts for number in re.findall(r"(?<![\w.])\d+(?![\w.]*\d)", part)}
    return exit_codes() - told


def targets():
    """What the Makefile does for people; `clean` explains itself."""
    found = re.search(r"^\.PHONY: (.+)$", (ROOT / "Makefile").read_text(), re.MULTILINE)
    assert found
    return [target for target in found[1].split() if target != "clean"]


def words(text):
    """The number of words, without the tables that a command writes."""
    return len(re.sub(r"<!-- generated: .*?<!-- end -->", "", text, flags=re.DOTALL).split())


def test_the_documents_stay_readable():
    """A newcomer reads the README, and an operator a page of `docs/`. The decisions are beside them."""
    assert words(README.read_text()) <= README_WORDS
    assert words("\n".join(page.read_text() for page in (ROOT / "docs").glob("*.md"))) <= PAGES_WORDS


def test_generated_tables_are_not_counted():
    """Each of them, and nothing between them."""
    table = "<!-- generated: x -->\n| a | b |\n<!-- end -->"
    assert words(f"one two\n{table}\nthree\n{table}\n| four |") == 6


def test_the_reference_names_every_command():
    """A command that is missing there cannot be found."""
    assert unnamed(get_command(app).commands, REFERENCE.read_text(), "memberflow") == []


@pytest.mark.parametrize("page", PAGES, ids=lambda page: page.name)
def test_the_tables_that_come_from_the_code_are_fresh(page):
    """`make reference` writes them."""
    assert render(page.read_text()) == page.read_text(), "run `make reference`"


def test_the_schemas_are_fresh():
    """Callers in other languages read them, and `make reference` writes them."""
    kept = {path.name: path.read_text() for path in (ROOT / "docs" / "schema").iterdir()}
    assert kept == schemas(), "run `make reference`"


def test_contributing_names_every_make_target():
    """With `make` in front, or as a span of code."""
    assert unnamed(targets(), CONTRIBUTING.read_text(), "make") == []


def test_exit_codes_are_documented():
    """Where authors of scripts look: in the reference and in `memberflow --help`."""
    assert untold_codes(REFERENCE.read_text()) == set()
    assert untold_codes(app.info.epilog or "") == set()


def test_what_is_looked_for_can_be_missed():
    """The searches above do not find what isn't there."""
    text = "Exit codes: 0, 1.2 and 130.\n# Next\n5 members. Run `memberflow joining` or `make tests`, then `env X`."
    assert unnamed(["join", "env", "dev x"], text, "memberflow") == ["join", "dev x"]
    assert unnamed(["test", "stubs"], text, "make") == ["test", "stubs"]
    assert untold_codes(text) == exit_codes() - {0, 130}


# ---- the runbook ----


def cells(row):
    return [cell.strip() for cell in row.strip("|").split("|")]


def explained(text):
    """Names in the first column of a table, in rows with a text under `why` and under `do`."""
    for table in re.findall(r"(?:^\|.*\n)+", text, re.MULTILINE):
        titles, _, *rows = map(cells, table.splitlines())
        for row in rows:
            filled = {title for title, cell in zip(titles, row, strict=True) if cell}
            if {"why", "do"} <= filled:
                yield from re.findall(r"`(\w+)`", row[0])


@pytest.mark.parametrize("failure", Failure)
def test_the_runbook_explains_a_failure_in_the_section_that_the_failure_names(failure):
    """Temporal's UI and the failure itself lead there."""
    path, _, anchor = runbook_link(failure).partition("#")
    title = anchor.replace("-", " ").capitalize()
    (section,) = re.findall(rf"^## {title}\n(.*?)^## ", (ROOT / path).read_text(), re.MULTILINE | re.DOTALL)
    assert f"`{failure}`" in section


def test_the_runbook_explains_every_failure():
    """An operator finds the type of a failed workflow there, with its reason and the next step."""
    assert {failure.value for failure in Failure} - set(explained(RUNBOOK.read_text())) == set()


def test_only_a_row_with_reason_and_next_step_explains():
    """A name in a cell without them, or outside a table, explains nothing."""
    table = "| type | why | do |\n|---|---|---|\n| `A`, `B` … `c d` | w | `C` |\n| `D` | | d |\n| `E` | w | |\n"
    other = "| type | do |\n|---|---|\n| `F` | d |\n"
    assert list(explained(f"`G`\n\n{table}\n{other}")) == ["A", "B"]


def quoted(text):
    """The texts in the first column of its tables."""
    for row in rows(text):
        yield from re.findall(r"`([^`]+)`", row[0])


def test_the_runbook_quotes_what_the_product_says():
    """A text that was worded anew is searched for in vain."""
    [waits] = re.findall(r"^## It waits\n((?:(?!## ).*\n)*)", RUNBOOK.read_text(), re.MULTILINE)
    texts = [*quoted(waits)]
    assert len(texts) > 10
    said = "".join(path.read_text() for path in files("*.py") if path.relative_to(ROOT).parts[0] not in OUTSIDE)
    assert [text for text in texts if not all(part in said for part in text.split(" … "))] == []


def rows(text):
    """The cells of every row of every table."""
    return [cells(line) for line in text.splitlines() if line.startswith("|")]


# ---- security ----


def test_each_row_about_security_names_its_test():
    """A promise that nothing holds is a wish."""
    tables = re.findall(r"(?:^\|.*\n)+", (ROOT / "docs" / "security.md").read_text(), re.MULTILINE)
    promises = [row for table in tables for row in rows(table)[2:]]
    named = [re.fullmatch(r"`(test_\w+\.py)::(test_\w+)`", row[-1]) for row in promises]
    texts = {path.name: path.read_text() for path in files("test_*.py")}
    held = [found and f"def {found[2]}(" in texts.get(found[1], "") for found in named]
    assert [row for row, is_held in zip(promises, held, strict=True) if not is_held] == []
    assert len(promises) > 30, "the tables were not found"


# ---- the versions ----


def test_the_page_of_versions_names_the_releases_that_the_tests_build():
    """It says with which ones changes are tried."""
    page = (ROOT / "docs" / "versions.md").read_text()
    assert [minor for minor in MINORS if patch_version(minor) not in page] == []


# ---- the changelog ----

SECTION = re.compile(r"\[Unreleased\]|\[(\d+)\.(\d+)\.(\d+)\] - \d{4}-\d\d-\d\d(?: \[YANKED\])?")
KINDS = {"Added", "Changed", "Deprecated", "Removed", "Fixed", "Security"}


def headings(text, level):
    return re.findall(rf"^{'#' * level} (.+?) *$", text, re.MULTILINE)


def test_the_changelog_keeps_the_form():
    """Keep a Changelog's: dated versions, the newest first, changes by their kind."""
    sections = [SECTION.fullmatch(title) for title in headings(CHANGELOG.read_text(), 2)]
    assert sections
    assert all(sections), headings(CHANGELOG.read_text(), 2)
    versions = [tuple(map(int, found.groups())) for found in sections if found and found[1]]
    assert versions == sorted(set(versions), reverse=True)
    assert set(headings(CHANGELOG.read_text(), 3)) <= KINDS


def test_the_changelog_knows_todays_version():
    """Or what is still unreleased."""
    version = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["version"]
    titles = headings(CHANGELOG.read_text(), 2)
    assert any(title.startswith(("[Unreleased]", f"[{version}]")) for title in titles), titles


# ---- links ----


def links(text):
    """Where a document points to inside the repository."""
    text = prose(text)
    found = re.findall(r"\]\(<?([^)\s>]+)", text) + re.findall(r"^\[[^]]+\]: *<?([^\s>]+)", text, re.MULTILINE)
    inside = (target.split("#")[0] for target in found if not re.match(r"[a-z][a-z0-9+.-]*:", target))
    return [target for target in inside if target]


def test_links_are_found_in_every_form():
    """Inline, image, with a title, by reference; neither other sites nor code are links of ours."""
    text = "[a](x.md#there) ![b](y.png 'b') [c][d] [e](https://x/z.md) [f](#here) `[g](g.md)`\n\n[d]: w.md\n"
    code = "```\n[h](h.md)\n```\n"
    assert links(text + code) == ["x.md", "y.png", "w.md"]


def test_every_relative_link_leads_somewhere():
    """To a file or folder of this repository."""
    broken = [
        f"{path.relative_to(ROOT)}: {target}"
        for path in documents()
        for target in links(path.read_text())
        if not (path.parent / target).exists()
    ]
    assert broken == []


# ---- sizes ----


def sizes(paths):
    """The number of files and of lines."""
    texts = [path.read_text() for path in paths]
    return len(texts), sum(len(text.splitlines()) for text in texts)


def test_the_product_stays_small():
    """Whoever lets a program remove voters wants to read it first."""
    count, lines = sizes(
        path for path in files("*.py") if path.relative_to(ROOT).parts[0] not in OUTSIDE and "stubs" not in path.parts
    )
    assert 50 < count <= PRODUCT_FILES
    assert lines <= PRODUCT_LINES


def long_functions(text):
    for node in ast.walk(ast.parse(text)):
        if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef):
            length = (node.end_lineno or 0) - node.lineno + 1
            if length > FUNCTION_LINES:
                yield f"{node.name} has {length} lines: give its parts names"


def test_functions_stay_readable():
    found = [f"{path.relative_to(ROOT)}: {what}" for path in files("*.py") for what in long_functions(path.read_text())]
    assert found == []


def test_a_long_function_is_found():
    function = "def f():\n" + "    pass\n" * FUNCTION_LINES
    assert list(long_functions(function)) == ["f has 51 lines: give its parts names"]


def test_no_two_test_files_share_a_name():
    """Of two modules with one name pytest collects one, wherever they are."""
    names = [path.name for path in files("test_*.py")]
    assert sorted(names) == sorted(set(names))


# ---- nothing of a developer's machine ----

# Written so that this file doesn't match itself.
SOMEBODYS = re.compile(r"(?<![\w.-])/(?:work|Users)/\w")


def test_no_file_names_somebodys_folders():
    """A path of the machine where something was written or recorded helps nobody elsewhere."""
    found = [str(path.relative_to(ROOT)) for path in files() if SOMEBODYS.search(path.read_text(errors="ignore"))]
    assert found == []
