"""Tests the artifacts of `make dist`, the release workflow, and the Makefile's bootstrap on a minimal machine."""

from __future__ import annotations

import hashlib
import json
import os
import re
import shutil
import stat
import subprocess
import sys
import tempfile
import zipfile
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path

import pytest
import yaml
from bare_debian import copy_repository
from provisioning import PAGE, VERSION, code_blocks, documented_command, release_notes, run, serve_directory, uv

from memberflow.local.processes import free_port
from memberflow.local.programs import PROGRAMS
from support.env_files import read_env_file
from support.harness.command import eventually
from support.harness.dev_server import temporal_cli
from support.harness.etcd_tools import require_root, skip_unavailable
from support.harness.mount_namespace import unshare_mount
from support.harness.secure_cluster import PASSWORD, SecureCluster
from support.repository import ROOT

TIMEOUT = 10 * 60
SYSTEM_PATH = "/usr/local/bin:/usr/bin:/bin"
#: The ID of an unprivileged user, and of that user's group.
OWNER = 54321
PYTHON_VERSIONS = {"311", "312", "313", "314"}
# The only inherited variables: those that a machine behind a proxy needs to reach the package registries.
PROXY_ENV = {name: value for name, value in os.environ.items() if name in ("SSL_CERT_FILE", "PIP_CERT", "HTTPS_PROXY")}


@pytest.fixture
def fresh_env(tmp_path):
    """Return the environment of a user with an empty home directory."""
    return {**PROXY_ENV, "HOME": str(tmp_path), "PATH": SYSTEM_PATH}


def only_match(directory, pattern):
    (path,) = directory.glob(pattern)
    return path


@pytest.mark.timeout(TIMEOUT)
def test_checksums_cover_every_artifact(dist):
    """The checksums are correct and complete, and the documented command accepts them."""
    checksums = dict(reversed(line.split()) for line in (dist / "SHA256SUMS").read_text().splitlines())
    files = {path.name for path in dist.iterdir() if not path.name.startswith(".")} - {"SHA256SUMS"}
    assert checksums == {name: hashlib.sha256((dist / name).read_bytes()).hexdigest() for name in files}
    assert (
        run("sh", "-ec", documented_command("sha256sum").removesuffix("&&"), env={"PATH": SYSTEM_PATH}, cwd=dist).code
        == 0
    )


def test_documented_install_stops_on_checksum_mismatch(tmp_path):
    install = documented_command("install -D").replace("/usr/local/bin", str(tmp_path / "bin"))
    file = tmp_path / install.replace("$(uname -m)", os.uname().machine).split()[4]
    file.write_text("another program")
    (tmp_path / "SHA256SUMS").write_text(f"{hashlib.sha256(b'the program').hexdigest()}  {file.name}\n")
    lines = f"{documented_command('sha256sum')}\n{install}"
    assert run("sh", "-c", lines, env={"PATH": SYSTEM_PATH}, cwd=tmp_path).code != 0
    assert not (tmp_path / "bin").exists()


@pytest.mark.timeout(TIMEOUT)
def test_sbom_lists_every_package_in_executable(dist):
    sbom = json.loads(only_match(dist, "*.cdx.json").read_text())
    assert sbom["bomFormat"] == "CycloneDX"
    components = {(entry["name"], entry.get("version")) for entry in sbom["components"]}
    with zipfile.ZipFile(only_match(dist, "*.pyz")) as file:
        names = file.namelist()
        metadata = [file.read(n).decode() for n in names if n.endswith(".dist-info/METADATA")]
    bundled = {
        (metadata_field(text, "Name").lower().replace("_", "-"), metadata_field(text, "Version")) for text in metadata
    }
    assert {name for name, _ in bundled} >= {"memberflow", "temporalio", "pydantic-core"}
    assert {entry for entry in bundled if entry[0] != "memberflow"} <= components
    assert not [name for name in names if Path(name).name in PROGRAMS and not name.endswith("/")]


def test_make_sbom_lists_dependencies_with_hashes():
    """Each package and release archive has the SHA-256 of every one of its distribution files."""
    result = run("make", "sbom", env={**os.environ, "UV": uv()}, cwd=ROOT)
    assert result.code == 0, result
    components = json.loads((ROOT / "sbom.cdx.json").read_text())["components"]
    assert {"temporalio", "grpcio"} <= {component["name"] for component in components}
    programs = {component["name"] for component in components if component["type"] == "application"}
    assert programs >= {*PROGRAMS, "temporalio-cli", "unshare"}
    for component in (entry for entry in components if entry["name"] not in programs - PROGRAMS.keys()):
        files = [file for file in component["externalReferences"] if file["type"] == "distribution"]
        assert files, component["name"]
        assert all(file["hashes"][0]["alg"] == "SHA-256" for file in files), component["name"]


def metadata_field(metadata, name):
    return next(line.split(": ", 1)[1] for line in metadata.splitlines() if line.startswith(f"{name}: "))


@pytest.mark.timeout(TIMEOUT)
def test_executable_runs_with_only_system_python(dist, fresh_env, tmp_path):
    """It also works with a read-only home directory, if SHIV_ROOT is set."""
    program = tmp_path / "bin" / "memberflow"
    install = documented_command("install -D").replace("/usr/local/bin/memberflow", str(program))
    assert run("sh", "-ec", install, env=fresh_env, cwd=dist).code == 0
    home = tmp_path / "home"
    home.mkdir(mode=0o500)
    env = {**fresh_env, "HOME": str(home), "SHIV_ROOT": str(tmp_path / "unpacked")}
    result = run(program, "status", "--json", env=env)
    assert re.fullmatch(r"clusters file \S+ does not exist", result.json["error"]), result
    assert not list(home.iterdir())


@pytest.mark.timeout(TIMEOUT)
def test_executable_deletes_unpacked_old_versions(dist, fresh_env, tmp_path):
    """A version is kept for as long as a process is running from it."""
    old, in_use = (tmp_path / f"memberflow_{name}" / "site-packages" for name in ("old", "used"))
    for directory in (old, in_use):
        directory.mkdir(parents=True)
        shutil.copy("/bin/sleep", directory)
    program = shutil.copy(only_match(dist, "*.pyz"), tmp_path / "memberflow")
    env = {**fresh_env, "SHIV_ROOT": str(tmp_path)}
    with subprocess.Popen([in_use / "sleep", "1000"]) as process:
        try:
            assert run(program, "--version", env=env).code == 0
            assert not old.exists()
            assert in_use.exists()
        finally:
            process.kill()

    assert run(program, "--version", env=env).code == 0
    assert not old.exists()
    assert not in_use.exists()


@pytest.mark.timeout(TIMEOUT)
@pytest.mark.parametrize("version", ["3.9", "3.10", "3.15"])
def test_executable_names_the_supported_pythons(dist, fresh_env, tmp_path, version):
    """The command that it suggests works, and so does the documented way to select the interpreter permanently."""
    if not shutil.which("micromamba"):
        skip_unavailable("other Python versions come from conda-forge: install micromamba")
    create = ("create", "--yes", "--quiet", "--prefix", tmp_path / "python", "--override-channels", "-c", "conda-forge")
    created = run("micromamba", *create, f"python={version}", env=dict(os.environ), timeout=TIMEOUT)
    assert created.code == 0, created
    env = {**fresh_env, "PATH": f"{tmp_path}/python/bin:{tmp_path}:{SYSTEM_PATH}"}
    result = run(only_match(dist, "*.pyz"), "--version", env=env)
    assert result.code == 2, result
    assert result.stdout == "", result
    assert len(result.stderr.splitlines()) == 1, result
    assert f" {version}." in result.stderr, result
    assert "3.11 to 3.14" in result.stderr, result
    interpreter, executable = result.stderr.split("`")[1].split()
    (tmp_path / interpreter).symlink_to(Path(sys.executable).resolve())
    assert run(interpreter, executable, "--version", env=env).stdout.startswith(f"memberflow {VERSION}")
    program = tmp_path / "bin" / "memberflow"
    install = "\n".join(map(documented_command, ("install -D", f"{interpreter} -m zipapp")))
    assert run("sh", "-ec", install.replace("/usr/local/bin/memberflow", str(program)), env=env, cwd=dist).code == 0
    assert run(program, "--version", env=env).stdout.startswith(f"memberflow {VERSION}")
    assert program.stat().st_mode & 0o777 == 0o755


@pytest.mark.timeout(TIMEOUT)
def test_executable_has_extension_modules_for_every_supported_python(dist):
    names = zipfile.ZipFile(only_match(dist, "*.pyz")).namelist()
    compiled = [Path(name).name for name in names if ".cpython-" in name and name.endswith(".so")]
    modules = {name.split(".cpython-")[0] for name in compiled}
    assert {"cygrpc", "_pydantic_core"} <= modules
    for module in modules:
        versions = {name.split(".cpython-")[1].split("-")[0] for name in compiled if name.startswith(f"{module}.")}
        assert versions == PYTHON_VERSIONS, module


@pytest.mark.timeout(TIMEOUT)
@pytest.mark.parametrize("pattern", ["*.pyz", "*.whl"])
def test_every_user_can_read_the_contents_of_an_archive(dist, pattern):
    with zipfile.ZipFile(only_match(dist, pattern)) as archive:
        modes = {entry.filename: entry.external_attr >> 16 for entry in archive.infolist()}
    private = {name for name, mode in modes.items() if not mode & stat.S_IROTH}
    assert private <= {"__main__.py", "environment.json"}  # shiv never unpacks these


@pytest.mark.timeout(TIMEOUT)
def test_every_user_can_read_the_artifacts(dist):
    assert [path.name for path in dist.iterdir() if not path.stat().st_mode & stat.S_IROTH] == []


@pytest.mark.timeout(TIMEOUT)
def test_executable_run_by_root_is_not_unpacked_into_another_users_home(dist, fresh_env, tmp_path):
    """`sudo -E` keeps HOME. Root's own home is replaced by a temporary one."""
    require_root("act as another user")
    home, roots_home = tmp_path / "alice", tmp_path / "root"
    home.mkdir()
    os.chown(home, OWNER, OWNER)
    roots_home.mkdir()
    script = f"mount --bind {roots_home} ~root && {only_match(dist, '*.pyz')} --version"
    result = run(*unshare_mount(), "sh", "-c", script, env=fresh_env | {"HOME": str(home), "PATH": "/usr/bin:/bin"})
    assert result.code == 0, result
    assert list(home.iterdir()) == []
    assert (roots_home / ".shiv").is_dir()


@pytest.mark.timeout(TIMEOUT)
def test_wheel_includes_license_and_notice(dist):
    with zipfile.ZipFile(only_match(dist, "*.whl")) as wheel:
        texts = {Path(name).name: wheel.read(name).decode() for name in wheel.namelist() if "/licenses/" in name}
    assert "The etcd Authors" in texts["NOTICE"]
    assert "Apache License" in texts["LICENSE"]


@pytest.mark.timeout(TIMEOUT)
def test_wheel_pins_tested_dependency_versions(dist):
    """Users therefore need no constraints file to install it."""
    with zipfile.ZipFile(only_match(dist, "*.whl")) as wheel:
        [metadata] = [wheel.read(name).decode() for name in wheel.namelist() if name.endswith(".dist-info/METADATA")]
    required = re.findall(r"^Requires-Dist: (.*)", metadata, re.MULTILINE)
    tested = (ROOT / "deploy" / "constraints.txt").read_text().splitlines()
    assert {line.replace(" ", "").replace('"', "'") for line in required} == {line.replace(" ", "") for line in tested}


@pytest.mark.timeout(TIMEOUT)
def test_documented_size_of_executable_is_within_five_percent(dist):
    executable = only_match(dist, "*.pyz")
    with zipfile.ZipFile(executable) as file:
        measured = [executable.stat().st_size / 1e6, sum(entry.file_size for entry in file.infolist()) / 1e6]
    [documented] = re.findall(r"(\d+) MB, or (\d+) MB unpacked", " ".join(PAGE.split()))
    assert list(map(int, documented)) == pytest.approx(measured, rel=0.05)


# ---- The release workflow ----


def run_release_step(name, directory, tag, **variables):
    """Run the step of the release workflow whose name contains `name`. It exports variables to the file `env`."""
    workflow = yaml.safe_load((ROOT / ".github" / "workflows" / "release.yml").read_text())
    [script] = [step["run"] for step in workflow["jobs"]["release"]["steps"] if name in step.get("name", "")]
    env = {"GITHUB_SERVER_URL": "https://forge.example", "GITHUB_REPOSITORY": "Us/memberflow", "PATH": SYSTEM_PATH}
    env |= {"GITHUB_REF_NAME": tag, "GITHUB_ENV": str(directory / "env"), **variables}
    return run("bash", "-e", "-c", script, env=env, cwd=directory)


@pytest.mark.parametrize(
    ("tag", "version", "collection_version", "heading", "error"),
    [
        ("v1.2.3", "1.2.3", "1.2.3", "[1.2.3] - 2030-01-31", ""),
        ("v1.2.3-rc1", "1.2.3rc1", "1.2.3-rc1", "[Unreleased]", ""),
        ("v1.2.3", "1.2.3", "1.2.3", "[Unreleased]", "no section for 1.2.3"),
        ("v1.2.3", "1.2.3", "1.2.3", "[1.2.3-rc1] - 2030-01-31", "no section for 1.2.3"),
        ("v1.2.3-rc1", "1.2.3", "1.2.3", "[1.2.3] - 2030-01-31", "does not match version 1.2.3"),
        ("v1.2.3-rc2", "1.2.3rc1", "1.2.3-rc1", "[Unreleased]", "does not match version 1.2.3rc1"),
        ("v1.2.3", "1.2.3rc1", "1.2.3-rc1", "[1.2.3] - 2030-01-31", "does not match version 1.2.3rc1"),
        ("v1.2.30", "1.2.3", "1.2.3", "[1.2.3] - 2030-01-31", "does not match version 1.2.3"),
        ("v1.2.3-rc1", "1.2.3rc1", "1.2.3", "[Unreleased]", "galaxy.yml is not 1.2.3-rc1"),
    ],
)
def test_release_workflow_checks_tag(tmp_path, tag, version, collection_version, heading, error):
    """A release candidate needs a version of its own, and a final release needs a section in the changelog."""
    galaxy = tmp_path / "deploy" / "provisioning" / "ansible" / "galaxy.yml"
    galaxy.parent.mkdir(parents=True)
    galaxy.write_text(f"name: memberflow\nversion: {collection_version}\n")
    (tmp_path / "pyproject.toml").write_text((ROOT / "pyproject.toml").read_text().replace(VERSION, version, 1))
    (tmp_path / "CHANGELOG.md").write_text(f"## {heading}\n\nThe next release will be 1.2.3.\n")
    result = run_release_step("Check the tag", tmp_path, tag)
    if error:
        assert result.code == 1, result
        assert error in result.stderr, result
    else:
        assert result.code == 0, result
        assert (tmp_path / "env").read_text() == f"VERSION={version}\n", result


@pytest.mark.parametrize(
    ("tag", "version", "is_candidate"), [("v1.2.3", "1.2.3", False), ("v1.2.3-rc1", "1.2.3rc1", True)]
)
def test_only_release_candidate_is_published_as_prerelease(tmp_path, tag, version, is_candidate):
    (tmp_path / "gh").symlink_to("/bin/echo")
    result = run_release_step("Publish", tmp_path, tag, VERSION=version, PATH=f"{tmp_path}:{SYSTEM_PATH}")
    assert result.code == 0, result
    assert ("--prerelease" in result.stdout.split()) == is_candidate, result


def commit_and_tag(repository, tag, files):
    """Commit these files, deleting those whose content is None."""
    for name, content in files.items():
        (repository / name).parent.mkdir(parents=True, exist_ok=True)
        (repository / name).unlink() if content is None else (repository / name).write_text(content)
    git = "git -c user.name=test -c user.email=test@example.com"
    script = f"git init && git add . && {git} commit --allow-empty -m {tag} && {git} tag -a {tag} -m {tag}"
    result = run("sh", "-c", script, env={"PATH": SYSTEM_PATH}, cwd=repository)
    assert result.code == 0, result


@pytest.mark.parametrize("earlier_tag", ["v0.9.0", "v0.10.0-rc1"])
@pytest.mark.parametrize("content", ["recorded", "recorded again", None], ids=["kept", "changed", "deleted"])
def test_release_workflow_checks_histories_of_earlier_tags(tmp_path, earlier_tag, content):
    """Histories may be added, and a release need not have those of a higher version. The clone is shallow."""
    server, clone, history = tmp_path / "server", tmp_path / "clone", "tests/histories/old/join.json"
    commit_and_tag(server, earlier_tag, {history: "recorded"})
    commit_and_tag(server, "v0.10.0", {history: content, "tests/histories/new/join.json": "recorded"})
    commit_and_tag(server, "v0.11.0", {"tests/histories/newer/join.json": "recorded"})
    assert run("git", "clone", "--depth=1", "--branch=v0.10.0", server.as_uri(), clone, env=os.environ).code == 0
    result = run_release_step("histories", clone, "v0.10.0")
    if content == "recorded":
        assert result.code == 0, result
    else:
        assert result.code == 1, result
        assert history in result.stdout, result
        assert earlier_tag in result.stderr, result


def follow_release_notes(directory, machine):
    """Install from the artifacts in `directory` into its subdirectory `bin`, as on a machine of this architecture."""
    (directory / "uname").write_text(f"#!/bin/sh\necho {machine}\n")
    (directory / "uname").chmod(0o755)
    with serve_directory(directory) as url:
        script = re.findall(r"^```sh\n(.*?)^```", release_notes(url), re.MULTILINE | re.DOTALL)[0]
        script = script.replace("/usr/local/bin", str(directory / "bin"))
        env = {"PATH": f"{directory}:{SYSTEM_PATH}", "TMPDIR": str(directory)}
        return run("sh", "-c", script, env=env, cwd=directory)


@pytest.mark.parametrize(("machine", "expected"), [("x86_64", "x86_64"), ("aarch64", "aarch64"), ("riscv64", None)])
def test_release_notes_install_executable_for_the_machine(tmp_path, machine, expected):
    for arch in ("x86_64", "aarch64"):
        (tmp_path / f"memberflow-{VERSION}-linux-{arch}.pyz").write_text(arch)
    assert run("sh", "-c", "sha256sum *.pyz >SHA256SUMS", env={"PATH": SYSTEM_PATH}, cwd=tmp_path).code == 0
    result, installed = follow_release_notes(tmp_path, machine), tmp_path / "bin" / "memberflow"
    assert (result.code == 0) == bool(expected)
    assert (installed.read_text() if installed.exists() else None) == expected


@pytest.mark.parametrize("case", ["intact", "altered", "not listed"])
def test_release_notes_install_only_verified_executable(tmp_path, case):
    executable, installed = tmp_path / f"memberflow-{VERSION}-linux-x86_64.pyz", tmp_path / "bin" / "memberflow"
    executable.write_text("another program" if case == "altered" else "the program")
    listed_name = "other.pyz" if case == "not listed" else executable.name
    (tmp_path / "SHA256SUMS").write_text(f"{hashlib.sha256(b'the program').hexdigest()}  {listed_name}\n")
    result = follow_release_notes(tmp_path, "x86_64")
    is_intact = case == "intact"
    assert (result.code == 0) == is_intact, result
    assert os.access(installed, os.X_OK) == is_intact, result


@pytest.mark.timeout(TIMEOUT)
def test_release_workflow_inserts_release_urls(dist, tmp_path):
    """Each URL in the release notes and alerting rules points to an artifact or a file in this repository."""
    for name in ("deploy/release.md", "deploy/prometheus/memberflow.rules.yaml"):
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(ROOT / name, tmp_path / name)
    tag = f"v{VERSION}"
    result = run_release_step("release URLs", tmp_path, tag, VERSION=VERSION)
    assert result.code == 0, result
    texts = [(tmp_path / "deploy" / name).read_text() for name in ("release.md", "prometheus/memberflow.rules.yaml")]
    assert (tmp_path / "env").read_text().removeprefix("IMAGE=").strip() in texts[0]
    texts[0] = texts[0].replace("$(uname -m)", os.uname().machine)
    repo_url = "https://forge.example/Us/memberflow"
    files, pages = (
        set(re.findall(rf"{repo_url}/{kind}/{tag}/([\w./-]+)", "".join(texts)))
        for kind in ("releases/download", "blob")
    )
    assert files == {path.name for path in dist.iterdir() if path.suffix in (".pyz", ".whl")} | {"SHA256SUMS"}
    assert not re.search("FILES|VERSION|PAGES|IMAGE", texts[0])
    assert pages == {"README.md", "CHANGELOG.md", "docs/provisioning.md", "docs/runbook.md"}
    assert texts[1].count(f"runbook_url: {repo_url}") == texts[1].count("runbook_url: ")


@pytest.mark.timeout(TIMEOUT)
def test_github_workflows_pass_actionlint():
    """The workflows cannot be run locally, so they are at least linted."""
    if not shutil.which("shellcheck"):
        skip_unavailable("actionlint checks the scripts only with shellcheck: apt-get install shellcheck")
    linter = "github.com/rhysd/actionlint/cmd/actionlint@v1.7.12"
    result = run(
        "go", "run", linter, *(ROOT / ".github" / "workflows").iterdir(), env=dict(os.environ), timeout=TIMEOUT
    )
    assert result.code == 0, result
    assert result.stdout == "", result


# ---- Bootstrapping on a minimal machine ----


@pytest.fixture
def checkout(tmp_path):
    """Return a directory with the files that the Makefile needs in order to install uv."""
    (tmp_path / "deploy").mkdir()
    shutil.copy(ROOT / "Makefile", tmp_path)
    shutil.copy(ROOT / "deploy" / "uv.txt", tmp_path / "deploy")
    return tmp_path


def test_make_installs_uv_only_with_matching_hash(checkout, fresh_env):
    assert run("make", ".uv/bin/uv", env=fresh_env, cwd=checkout).code == 0
    assert run(checkout / ".uv" / "bin" / "uv", "--version", env=fresh_env).code == 0
    shutil.rmtree(checkout / ".uv")
    hashes = checkout / "deploy" / "uv.txt"
    hashes.write_text("uv==0.13.9 --hash=sha256:" + "0" * 64)
    refused = run("make", ".uv/bin/uv", env=fresh_env, cwd=checkout)
    assert refused.code != 0
    assert "HASHES" in refused.stderr
    assert not (checkout / ".uv" / "bin" / "uv").exists()


@pytest.mark.timeout(TIMEOUT)
def test_make_install_provides_temporal_without_cache_or_network(fresh_env, tmp_path):
    """An upgrade during which the Temporal CLI cannot be fetched keeps the previous copy."""
    copy_repository(tmp_path / "clone")
    unavailable = {"MEMBERFLOW_CACHE": "/dev/null/unusable", "PATH": "/usr/bin:/bin"}
    prefix = tmp_path / "prefix"

    def install_and_fetch(*variables, **env):
        make = ("make", "install", f"UV={uv()}", f"PREFIX={prefix}", *variables)
        installed = run(*make, env=fresh_env | unavailable | env, cwd=tmp_path / "clone", timeout=TIMEOUT)
        return installed.code, run(prefix / "bin" / "memberflow", "fetch", env=fresh_env | unavailable).code

    assert install_and_fetch() == (2, 3)
    assert install_and_fetch("DEV_SERVER=no") == (0, 3)
    assert install_and_fetch(MEMBERFLOW_TEMPORAL_CLI=temporal_cli()) == (0, 0)
    assert install_and_fetch() == (0, 0)
    shutil.rmtree(prefix)


@pytest.mark.timeout(TIMEOUT)
def test_make_install_as_root_serves_every_user_and_leaves_the_owners_files_alone(fresh_env):
    """As with `sudo -E make install` and umask 027, without uv on PATH, over an earlier, private installation."""
    require_root("act as another user")
    with tempfile.TemporaryDirectory() as name:  # other users cannot enter pytest's directories
        directory = Path(name)
        home, prefix = directory / "home", directory / "prefix"
        copy_repository(home / "clone")
        (prefix / "lib" / "memberflow").mkdir(parents=True)
        prepare = f"chmod -R a+rX . && chmod -R o= home prefix/lib/memberflow && chown -R {OWNER} home"
        assert run("sh", "-c", prepare, env=fresh_env, cwd=directory).code == 0
        files_before = set(home.rglob("*"))

        env = fresh_env | {"HOME": str(home), "PATH": "/usr/bin:/bin", "MEMBERFLOW_TEMPORAL_CLI": temporal_cli()}
        script = f"umask 027 && make install PREFIX={prefix}"
        installed = run("sh", "-c", script, env=env, cwd=home / "clone", timeout=TIMEOUT)
        assert installed.code == 0, installed
        assert set(home.rglob("*")) == files_before
        assert [path for path in prefix.rglob("*") if not path.stat().st_mode & stat.S_IROTH] == []
        as_owner = ("setpriv", f"--reuid={OWNER}", f"--regid={OWNER}", "--clear-groups", "sh", "-c")
        fetched = run(*as_owner, f"{prefix}/bin/memberflow fetch", env={"HOME": str(home)}, cwd=home)
        assert fetched.stdout.startswith(str(prefix)), fetched


@pytest.mark.timeout(TIMEOUT)
def test_installation_runs_python_example_and_uninstalls_without_a_trace(fresh_env, etcd_binary, tmp_path):
    """A user follows the README's installation and setup, and then docs/provisioning.md."""
    copy_repository(tmp_path / "clone")
    uninstall = "".join(code_blocks("### Uninstall")[2:])  # test_systemd_service.py also follows the first two steps
    expose_temporal, example = code_blocks("## Python")
    with ExitStack() as cleanup:
        home = Path(cleanup.enter_context(tempfile.TemporaryDirectory()))  # socket paths have a length limit
        prefix, config, cluster = home / "opt", home / ".config" / "memberflow", SecureCluster(tmp_path, etcd_binary)
        cleanup.callback(cluster.stop)
        cluster.start()
        cluster.members.append(new := cluster.new_member("etcd-4"))
        access = cluster.access
        etcdctl = {"ENDPOINTS": access.endpoints[0], "CACERT": access.ca, "CERT": access.cert, "KEY": access.key}
        env = fresh_env | {f"ETCDCTL_{name}": str(value) for name, value in etcdctl.items()}
        env |= {"ETCDCTL_USER": f"root:{PASSWORD}", "HOME": str(home), "UV_CACHE_DIR": str(tmp_path / "uv")}
        env |= {"MEMBERFLOW_CLUSTERS": str(config / "clusters.toml"), "MEMBERFLOW_TEMPORAL_CLI": temporal_cli()}

        make = ("make", "install", f"UV={uv()}", f"PREFIX={prefix}")
        installed = run(*make, env=env, cwd=tmp_path / "clone", timeout=TIMEOUT)
        assert f"Installed memberflow {VERSION} as {prefix}/bin/memberflow" in installed.stdout, installed
        assert f"Put {prefix}/bin at the start of your PATH" in installed.stdout, installed
        env["PATH"] = f"{prefix}/bin:{SYSTEM_PATH}"
        cleanup.callback(run, "sh", "-c", "memberflow down", env=env)
        set_up = run("sh", "-ec", installed.stdout.splitlines()[-1], env=env)
        assert set_up.code == 0, set_up
        assert (config / "prod.password").exists(), set_up

        (tmp_path / "join.py").write_text(example.replace("https://10.0.0.14:2380", new.peer_url))
        script = f"{expose_temporal.replace('7233', str(free_port()))}{sys.executable} join.py"
        with ThreadPoolExecutor() as threads:
            joined, env_file = threads.submit(run, "sh", "-ec", script, env=env, cwd=tmp_path), tmp_path / "join.env"
            eventually(lambda: joined.done() or (env_file.exists() and env_file.read_text()), "join.env", 120)
            assert not joined.done(), joined.result()
            new.start(read_env_file(env_file))
        assert joined.result().stdout.endswith("promoted\n"), joined.result()

        assert "PREFIX=/usr/local\n" in uninstall
        assert "CONFIG=/etc/memberflow\n" in uninstall
        script = uninstall.replace("/usr/local", str(prefix)).replace("/etc/memberflow", str(config))
        uninstalled = run("sh", "-ec", script, env=env)
        assert uninstalled.code == 0, uninstalled
        assert [path for path in home.rglob("*") if not path.is_dir()] == [], uninstalled


@pytest.mark.parametrize("missing", ["ensurepip", "venv"])
def test_make_names_missing_debian_packages(checkout, fresh_env, missing):
    """Debian's python3 lacks ensurepip. The error names the packages to install, and nothing is left behind."""
    (checkout / "without").mkdir()
    (checkout / "without" / f"{missing}.py").write_text(f"raise ModuleNotFoundError('{missing}')\n")
    result = run("make", ".uv/bin/uv", env={**fresh_env, "PYTHONPATH": str(checkout / "without")}, cwd=checkout)
    assert result.code != 0
    assert "apt-get install python3 python3-venv ca-certificates" in result.stderr
    assert not (checkout / ".uv").exists()


def test_make_finds_python_under_its_versioned_name(checkout, fresh_env):
    """On RHEL 9 and Ubuntu 22.04, python3 is too old, and python3.11 is a separate package."""
    programs = checkout / "bin"
    programs.mkdir()
    (programs / "python3").symlink_to(shutil.which("false"))
    (programs / f"python3.{sys.version_info.minor}").symlink_to(sys._base_executable)
    result = run("make", ".uv/bin/uv", env={**fresh_env, "PATH": f"{programs}:{SYSTEM_PATH}"}, cwd=checkout)
    assert result.code == 0, result
    assert run(checkout / ".uv" / "bin" / "uv", "--version", env=fresh_env).code == 0


def test_failed_upgrade_keeps_temporal_cli_of_previous_installation(tmp_path):
    """uv leaves the previous installation in place if it cannot get the dependencies, as without a network."""
    temporal = tmp_path / "lib/memberflow/memberflow/libexec/temporal"
    temporal.parent.mkdir(parents=True)
    temporal.touch()
    result = run(ROOT / "deploy/install.sh", tmp_path, env={"PATH": SYSTEM_PATH, "UV": "false"})
    assert result.code == 1, result
    assert temporal.exists()
