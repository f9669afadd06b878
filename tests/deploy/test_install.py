"""What `make dist` builds installs and runs where nothing else is; and what a bare machine is told."""

from __future__ import annotations

import hashlib
import json
import os
import re
import shutil
import subprocess
import tomllib
import zipfile
from pathlib import Path

import pytest
import yaml
from provisioning import ROOT, documented_command, run, uv

MINUTES = 10 * 60
SYSTEM = "/usr/local/bin:/usr/bin:/bin"
PYTHONS = {"311", "312", "313", "314"}
# What a machine behind a proxy of its own needs to reach the registries; nothing else of this process's environment.
NETWORK = {name: value for name, value in os.environ.items() if name in ("SSL_CERT_FILE", "PIP_CERT", "HTTPS_PROXY")}


@pytest.fixture
def empty(tmp_path):
    """The environment of a user whose home is empty."""
    return {**NETWORK, "HOME": str(tmp_path), "PATH": SYSTEM}


def one(folder, pattern):
    (found,) = folder.glob(pattern)
    return found


@pytest.mark.timeout(MINUTES)
def test_every_file_is_in_the_checksums(dist):
    """The sums are those of the files, no file is left out, and the page's command says so."""
    sums = dict(reversed(line.split()) for line in (dist / "SHA256SUMS").read_text().splitlines())
    files = {path.name for path in dist.iterdir() if not path.name.startswith(".")} - {"SHA256SUMS"}
    assert sums == {name: hashlib.sha256((dist / name).read_bytes()).hexdigest() for name in files}
    assert (
        run("sh", "-ec", documented_command("sha256sum").removesuffix("&&"), env={"PATH": SYSTEM}, cwd=dist).code == 0
    )


def test_a_changed_file_is_not_installed(tmp_path):
    """The page's lines stop at a wrong checksum."""
    install = documented_command("install -D").replace("/usr/local/bin", str(tmp_path / "bin"))
    file = tmp_path / install.split()[4]
    file.write_text("another program")
    (tmp_path / "SHA256SUMS").write_text(f"{hashlib.sha256(b'the program').hexdigest()}  {file.name}\n")
    lines = f"{documented_command('sha256sum')}\n{install}"
    assert run("sh", "-c", lines, env={"PATH": SYSTEM}, cwd=tmp_path).code != 0
    assert not (tmp_path / "bin").exists()


@pytest.mark.timeout(MINUTES)
def test_the_sbom_lists_what_is_in_the_self_contained_file(dist):
    """Each package in the file is a component with its version; the SBOM is CycloneDX."""
    sbom = json.loads(one(dist, "*.cdx.json").read_text())
    assert sbom["bomFormat"] == "CycloneDX"
    listed = {(entry["name"], entry["version"]) for entry in sbom["components"]}
    with zipfile.ZipFile(one(dist, "*.pyz")) as file:
        metadata = [file.read(n).decode() for n in file.namelist() if n.endswith(".dist-info/METADATA")]
    packed = {(field(text, "Name").lower().replace("_", "-"), field(text, "Version")) for text in metadata}
    assert {name for name, _ in packed} >= {"memberflow", "temporalio", "pydantic-core"}
    assert {entry for entry in packed if entry[0] != "memberflow"} <= listed


def test_make_sbom_lists_every_dependency_with_its_hashes():
    """Each component names the SHA-256 of every file that an index offers of it."""
    made = run("make", "sbom", env={**os.environ, "UV": uv()}, cwd=ROOT)
    assert made.code == 0, made
    components = json.loads((ROOT / "sbom.cdx.json").read_text())["components"]
    assert {"temporalio", "grpcio"} <= {component["name"] for component in components}
    for component in components:
        files = [file for file in component["externalReferences"] if file["type"] == "distribution"]
        assert files, component["name"]
        assert all(file["hashes"][0]["alg"] == "SHA-256" for file in files), component["name"]


def field(metadata, name):
    return next(line.split(": ", 1)[1] for line in metadata.splitlines() if line.startswith(f"{name}: "))


@pytest.mark.timeout(MINUTES)
def test_the_self_contained_file_runs_by_itself(dist, empty, tmp_path):
    """With the system's Python alone, and with a home that is read-only, where SHIV_ROOT names a folder."""
    program = tmp_path / "bin" / "memberflow"
    install = documented_command("install -D").replace("/usr/local/bin/memberflow", str(program))
    assert run("sh", "-ec", install, env=empty, cwd=dist).code == 0
    home = tmp_path / "home"
    home.mkdir(mode=0o500)
    env = {**empty, "HOME": str(home), "SHIV_ROOT": str(tmp_path / "unpacked")}
    told = run(program, "status", "--json", env=env)
    assert told.json["error"].startswith("there is no clusters file"), told
    assert not list(home.iterdir())


@pytest.mark.timeout(MINUTES)
def test_the_self_contained_file_removes_what_older_ones_have_unpacked(dist, empty, tmp_path):
    """But for one from which a process still runs."""
    old, used = (tmp_path / f"memberflow_{name}" / "site-packages" for name in ("old", "used"))
    for folder in (old, used):
        folder.mkdir(parents=True)
        shutil.copy("/bin/sleep", folder)
    program = shutil.copy(one(dist, "*.pyz"), tmp_path / "memberflow")
    left = []
    with subprocess.Popen([used / "sleep", "1000"]) as running:
        for _ in ("while it runs", "afterwards"):
            assert run(program, "--version", env={**empty, "SHIV_ROOT": str(tmp_path)}).code == 0
            left.append((old.exists(), used.exists()))
            running.kill()
            running.wait()
    assert left == [(False, True), (False, False)]


@pytest.mark.timeout(MINUTES)
def test_the_self_contained_file_has_the_modules_of_every_python(dist):
    """A compiled module for one Python is there for each supported one."""
    names = zipfile.ZipFile(one(dist, "*.pyz")).namelist()
    compiled = [Path(name).name for name in names if ".cpython-" in name and name.endswith(".so")]
    modules = {name.split(".cpython-")[0] for name in compiled}
    assert {"cygrpc", "_pydantic_core"} <= modules
    for module in modules:
        found = {name.split(".cpython-")[1].split("-")[0] for name in compiled if name.startswith(f"{module}.")}
        assert found == PYTHONS, module


@pytest.mark.timeout(MINUTES)
def test_the_notice_goes_with_the_wheel(dist):
    """Licence and notice, which names etcd's authors."""
    with zipfile.ZipFile(one(dist, "*.whl")) as wheel:
        texts = {Path(name).name: wheel.read(name).decode() for name in wheel.namelist() if "/licenses/" in name}
    assert "The etcd Authors" in texts["NOTICE"]
    assert "Apache License" in texts["LICENSE"]


@pytest.mark.timeout(MINUTES)
def test_the_wheel_asks_for_the_versions_that_are_tested(dist):
    """So that one line installs it."""
    with zipfile.ZipFile(one(dist, "*.whl")) as wheel:
        [metadata] = [wheel.read(name).decode() for name in wheel.namelist() if name.endswith(".dist-info/METADATA")]
    asked = re.findall(r"^Requires-Dist: (.*)", metadata, re.MULTILINE)
    tested = (ROOT / "deploy" / "constraints.txt").read_text().splitlines()
    assert {line.replace(" ", "").replace('"', "'") for line in asked} == {line.replace(" ", "") for line in tested}


@pytest.mark.timeout(MINUTES)
def test_a_release_names_its_own_addresses(dist, tmp_path):
    """In its notes and its alerts. Each leads to one of its files, or to a page of this repository."""
    for name in ("pyproject.toml", "deploy/release.md", "deploy/prometheus/memberflow.rules.yaml"):
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(ROOT / name, tmp_path / name)
    workflow = yaml.safe_load((ROOT / ".github" / "workflows" / "release.yml").read_text())
    [step] = [each["run"] for each in workflow["jobs"]["release"]["steps"] if "addresses" in each.get("name", "")]
    env = {"GITHUB_SERVER_URL": "https://forge.example", "GITHUB_REPOSITORY": "Us/memberflow", "PATH": SYSTEM}
    env |= {"GITHUB_REF_NAME": "v9", "GITHUB_ENV": str(tmp_path / "env")}
    wrong = run("bash", "-eo", "pipefail", "-c", step, env=env, cwd=tmp_path)
    assert (wrong.code, "the tag v9 is not for version" in wrong.stderr) == (1, True), wrong
    tag = env["GITHUB_REF_NAME"] = "v" + tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["version"]
    written = run("bash", "-eo", "pipefail", "-c", step, env=env, cwd=tmp_path)
    assert written.code == 0, written
    texts = [(tmp_path / "deploy" / name).read_text() for name in ("release.md", "prometheus/memberflow.rules.yaml")]
    assert (tmp_path / "env").read_text().removeprefix("IMAGE=").strip() in texts[0]
    there = "https://forge.example/Us/memberflow"
    files, pages = (
        set(re.findall(rf"{there}/{kind}/{tag}/([\w./-]+)", "".join(texts))) for kind in ("releases/download", "blob")
    )
    assert files == {path.name for path in dist.iterdir() if path.suffix in (".pyz", ".whl")}
    assert pages == {"README.md", "CHANGELOG.md", "docs/runbook.md"}
    assert texts[1].count(f"runbook_url: {there}") == texts[1].count("runbook_url: ")


@pytest.mark.timeout(MINUTES)
def test_the_workflow_of_a_release_passes_its_linter():
    """No forge runs it here."""
    linter = "github.com/rhysd/actionlint/cmd/actionlint@v1.7.12"
    linted = run(
        "go", "run", linter, *(ROOT / ".github" / "workflows").iterdir(), env=dict(os.environ), timeout=MINUTES
    )
    assert (linted.code, linted.stdout) == (0, ""), linted


# ---- a bare machine ----


@pytest.fixture
def checkout(tmp_path):
    """A clone as far as the bootstrap reads it."""
    (tmp_path / "deploy").mkdir()
    shutil.copy(ROOT / "Makefile", tmp_path)
    shutil.copy(ROOT / "deploy" / "uv.txt", tmp_path / "deploy")
    return tmp_path


def test_make_brings_uv_with_checked_hashes(checkout, empty):
    """Where uv is missing; a file whose hash is not in deploy/uv.txt is not installed."""
    assert run("make", ".uv/bin/uv", env=empty, cwd=checkout).code == 0
    assert run(checkout / ".uv" / "bin" / "uv", "--version", env=empty).code == 0
    shutil.rmtree(checkout / ".uv")
    hashes = checkout / "deploy" / "uv.txt"
    hashes.write_text("uv==0.13.9 --hash=sha256:" + "0" * 64)
    refused = run("make", ".uv/bin/uv", env=empty, cwd=checkout)
    assert refused.code != 0
    assert "HASHES" in refused.stderr
    assert not (checkout / ".uv" / "bin" / "uv").exists()


@pytest.mark.parametrize("missing", ["ensurepip", "venv"])
def test_make_says_which_packages_a_bare_debian_lacks(checkout, empty, missing):
    """Debian's python3 comes without ensurepip: the sentence names the packages, and nothing is left behind."""
    (checkout / "without").mkdir()
    (checkout / "without" / f"{missing}.py").write_text(f"raise ModuleNotFoundError('{missing}')\n")
    told = run("make", ".uv/bin/uv", env={**empty, "PYTHONPATH": str(checkout / "without")}, cwd=checkout)
    assert told.code != 0
    assert "apt-get install python3 python3-venv ca-certificates" in told.stderr
    assert not (checkout / ".uv").exists()
