"""Finding the Temporal CLI and etcd: each source, their order, and the error if none is available."""

from __future__ import annotations

import hashlib
import io
import os
import re
import ssl
import sys
import tarfile
import threading
import zipfile
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import replace
from functools import partial
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from subprocess import CalledProcessError

import pytest
import trustme
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization

from memberflow.client.errors import UNAVAILABLE, USAGE, CommandError
from memberflow.local import programs
from memberflow.local.processes import free_port
from memberflow.local.programs import ETCD, ETCD_GO_MODULE, PROGRAMS, TEMPORAL, find_program
from memberflow.local.proxy import _disable_news
from memberflow.local.temporal_server import required_temporal
from support.harness.command import eventually
from tools.verify_pins import mismatches

VERSION_OUTPUT = {"etcd": "etcd Version: {}", "temporal": "temporal version 0.0.0-DEV (Server {}, UI 2.49.1)"}
only_etcd = pytest.mark.parametrize("sources", ["etcd"], indirect=True)
only_temporal = pytest.mark.parametrize("sources", ["temporal"], indirect=True)


def script(path, text):
    """Write an executable shell script."""
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(f"#!/bin/sh\n{text}\n")
    path.chmod(0o755)
    return path


def pack(file, entries):
    """Write a zip or tar archive, and return its digest."""
    if file.suffix == ".zip":
        with zipfile.ZipFile(file, "w") as archive:
            for name, content in entries.items():
                archive.writestr(name, content)
    else:
        with tarfile.open(file, "w:gz") as tar:
            for name, content in entries.items():
                info = tarfile.TarInfo(name)
                info.size = len(content)
                tar.addfile(info, io.BytesIO(content))
    return hashlib.sha256(file.read_bytes()).hexdigest()


class Sources:
    """The sources of a program. They are isolated from this machine, and unavailable until a test enables one."""

    def __init__(self, program, directory):
        self.program, self.name, self.directory = program, program.name, directory
        self.bin, self.cache, self.site = directory / "bin", directory / "cache", directory / "site"
        self.cached = self.cache / f"{self.name}-{program.release.version}"
        self.site.mkdir()
        self.messages = []
        self.change_release(url=f"http://127.0.0.1:{free_port()}")

    def change_release(self, **fields):
        self.program = replace(self.program, release=replace(self.program.release, **fields))

    def executable(self, path, version="9.0.0"):
        """Write a stand-in for the program that reports this server version."""
        return script(path, f"echo '{VERSION_OUTPUT[self.name].format(version)}'")

    def publish(self, version="9.0.0", name=None):
        """Publish and pin an archive for every platform, with the layout of the real ones."""
        content = self.executable(self.directory / "published", version).read_bytes()
        archives = {}
        for system, (file, _) in self.program.release.archives.items():
            folder = re.sub(r"\.(zip|tar\.gz)$", "/", file) if self.name == "etcd" else ""
            entries = {f"{folder}LICENSE": b"", f"{folder}{self.name}ctl": b"", folder + (name or self.name): content}
            archives[system] = (file, pack(self.site / file, entries))
        self.change_release(archives=archives)

    def installer(self, name="micromamba", version="9.0.0"):
        """Put a stand-in for conda on PATH, and return the file in which it logs its arguments."""
        built, log = self.executable(self.directory / "built", version), self.directory / "log"
        script(self.bin / name, f'echo "$@" >>{log}; /bin/mkdir -p "$5/bin"; /bin/ln -s {built} "$5/bin/temporal"')
        return log

    def find(self):
        return find_program(self.program, self.messages.append)

    def error(self):
        """Return the error of a search that is expected to fail."""
        with pytest.raises(CommandError) as caught:
            self.find()
        return caught.value

    def cache_contents(self):
        return [path for path in self.cache.rglob("*") if path.suffix != ".lock"]


@pytest.fixture(params=PROGRAMS)
def sources(request, tmp_path, monkeypatch):
    """Return sources with nothing on PATH, an empty cache and no running release site."""
    sources = Sources(PROGRAMS[request.param], tmp_path)
    monkeypatch.setenv("PATH", str(sources.bin))
    monkeypatch.setenv("MEMBERFLOW_CACHE", str(sources.cache))
    monkeypatch.delenv(sources.program.variable, raising=False)
    monkeypatch.setenv("no_proxy", "127.0.0.1")
    monkeypatch.setattr(sys, "prefix", str(tmp_path / "installation"))
    return sources


class ReleaseSite(SimpleHTTPRequestHandler):
    """A release site that can delay its responses, or close the connection in the middle of a file."""

    truncates = False
    gate = None

    def do_GET(self):
        if self.gate:
            self.gate.wait(30)
        super().do_GET()

    def send_header(self, keyword, value):
        sent_value = str(int(value) + 1) if keyword == "Content-Length" and self.truncates else value
        super().send_header(keyword, sent_value)


@contextmanager
def release_site(sources, tls=None):
    """Serve the sources' release archives. `tls` is the server's SSL context."""
    server = ThreadingHTTPServer(("127.0.0.1", 0), partial(ReleaseSite, directory=sources.site))
    if tls:
        server.socket = tls.wrap_socket(server.socket, server_side=True)
    thread = threading.Thread(target=server.serve_forever, kwargs={"poll_interval": 0.01})
    thread.start()
    sources.change_release(url=f"{'https' if tls else 'http'}://127.0.0.1:{server.server_port}")
    try:
        yield
    finally:
        server.shutdown()
        thread.join()
        server.server_close()


@pytest.fixture
def online(sources):
    """Yield the same sources with a running release site."""
    with release_site(sources):
        yield sources


# ---- Programs that are already there ----


def test_order_of_local_sources(sources, monkeypatch):
    """The variable comes first, then PATH, the installation and the cache. None of them prints progress."""
    installation = Path(sys.prefix, "libexec", sources.name)
    for path in (sources.cached, installation, sources.bin / sources.name):
        sources.executable(path)
        assert sources.find() == path
    configured = sources.executable(sources.directory / "mine")
    monkeypatch.chdir(sources.directory)
    monkeypatch.setenv(sources.program.variable, "mine")
    assert sources.find() == configured
    assert sources.messages == []


def test_unusable_configured_path_is_an_error(sources, monkeypatch):
    """No other source is substituted for the one that the user chose."""
    sources.executable(sources.cached)
    monkeypatch.setenv(sources.program.variable, "/nowhere")
    error = sources.error()
    assert error.exit_code == USAGE
    assert error.message == f"{sources.program.variable}: /nowhere does not exist"


@pytest.mark.parametrize(
    ("sources", "version", "accepted"),
    [
        ("etcd", "3.5.0", True),
        ("etcd", "3.10.2", True),
        ("etcd", "4.0.0-rc.1", True),
        ("etcd", "3.4.30", False),
        ("temporal", "1.31.0", True),
        ("temporal", "1.100.0-150.0", True),
        ("temporal", "1.30.9", False),
    ],
    indirect=["sources"],
)
def test_program_on_path_must_be_recent_enough(sources, version, accepted):
    """Versions are compared numerically, and the Temporal CLI is judged by the version of its server."""
    on_path = sources.executable(sources.bin / sources.name, version)
    if not accepted:
        assert f"PATH: {on_path} has server version {version}, which is older than " in sources.error().message
    sources.executable(sources.cached)
    assert sources.find() == (on_path if accepted else sources.cached)


@pytest.mark.parametrize(
    ("content", "reason"), [(b"\x7fELF of another machine", "cannot run"), (b"#!/bin/sh\n", "does not report")]
)
def test_unusable_program_on_path_is_skipped(sources, content, reason):
    script(sources.bin / sources.name, "").write_bytes(content)
    assert reason in sources.error().message.splitlines()[1]
    sources.executable(sources.cached)
    assert sources.find() == sources.cached


# ---- The release archive ----


@pytest.mark.parametrize(("system", "machine"), [("Linux", "x86_64"), ("Linux", "aarch64"), ("Darwin", "arm64")])
def test_release_archive_is_downloaded_once(online, monkeypatch, system, machine):
    """It replaces a damaged copy in the cache, and whatever a killed process has left behind."""
    monkeypatch.setattr("platform.system", lambda: system)
    monkeypatch.setattr("platform.machine", lambda: machine)
    online.publish()
    script(online.cached, "").write_bytes(b"\x7fELF")
    script(online.cache / f".{online.name}.partial" / "archive", "")
    assert online.find() == online.find() == online.cached
    assert online.cached.stat().st_mode & 0o777 == 0o755
    assert online.cache_contents() == [online.cached]
    [message] = online.messages
    assert re.fullmatch(rf"Downloading {online.program.release.url}/\S+{system.lower()}.a\w+64\.\S+", message)


def test_slow_download_reports_progress(online, monkeypatch):
    monkeypatch.setattr(programs, "_PROGRESS_INTERVAL", 0)
    online.publish()
    online.find()
    assert online.messages[-1] == "  0.0 of 0.0 MB"


def test_concurrent_searches_download_once(online, monkeypatch):
    """The lock is on a file, so it works between processes as it does between these threads."""
    online.publish()
    monkeypatch.setattr(ReleaseSite, "gate", threading.Event())
    with ThreadPoolExecutor() as pool:
        searches = [pool.submit(online.find) for _ in range(2)]
        eventually(lambda: len(online.messages) == 2, "both searches to report")
        ReleaseSite.gate.set()
    assert [search.result() for search in searches] == [online.cached] * 2
    assert sorted(message.split()[0] for message in online.messages) == ["Downloading", "Waiting"]


def test_archive_with_wrong_digest_is_rejected(online):
    """The error gives both digests, nothing is cached, and the fallback source is not used instead."""
    log = online.installer()
    pinned = online.program.release.archives
    online.publish()
    published = online.program.release.archives
    online.change_release(archives=pinned)
    message = online.error().message
    assert any(f"has the SHA-256 {published[s][1]}, not the pinned {pinned[s][1]}" in message for s in pinned)
    assert online.cache_contents() == []
    assert not log.exists()


def test_archive_without_the_program_is_rejected(online):
    online.publish(name="README")
    assert f"does not contain {online.name}" in online.error().message
    assert online.cache_contents() == []


def test_failed_download_gives_url_and_cause(online, monkeypatch):
    prefix = rf"release archive: cannot download {online.program.release.url}/\S+ "
    assert re.search(rf"{prefix}\(File not found\)", online.error().message)
    online.publish()
    monkeypatch.setattr(ReleaseSite, "truncates", True)
    assert re.search(rf"{prefix}\(the connection closed early\)", online.error().message)


def test_unwritable_cache_is_reported(sources):
    sources.cache.touch()
    assert f"cache: cannot write to {sources.cache} (File exists)" in sources.error().message


def test_pins_are_compared_with_published_checksums(online):
    release = online.program.release
    (file, digest), *others = release.archives.values()
    lines = "".join(f"{digest}  {file}\n" for file, digest in others)
    (online.site / release.checksums).write_text(f"{lines}{digest}  {file}\n")
    assert mismatches(release) == []
    (online.site / release.checksums).write_text(f"{lines}abc  {file}\n")
    assert mismatches(release) == [f"{file}: pinned {digest}, published abc"]


# ---- The fallback sources ----


@only_temporal
@pytest.mark.parametrize("installer", ["micromamba", "mamba", "conda"])
def test_conda_package_is_installed_once(sources, installer):
    """The version is pinned, no other channel is used, and only the executable is kept."""
    log = sources.installer(installer)
    path = sources.find()
    assert sources.find() == path
    assert sources.cache_contents() == [path]
    assert not path.is_symlink()
    [arguments] = log.read_text().splitlines()
    assert arguments.endswith("--override-channels --channel conda-forge temporalio-cli==1.7.0")
    assert [message.split()[0] for message in sources.messages] == ["Downloading", "Cannot", "Installing"]


@only_etcd
def test_failed_build_reports_last_lines_of_output(sources):
    """The build runs in the Go module's directory."""
    script(sources.bin / "go", 'echo first >&2; echo second >&2; pwd >&2; echo "$@" >&2; exit 1')
    message = sources.error().message.splitlines()[-1]
    assert re.fullmatch(rf"  - go build: second {ETCD_GO_MODULE} build .*-o \S+/etcd \.", message)
    assert sources.cache_contents() == []


@only_etcd
def test_slow_build_reports_progress(sources, monkeypatch):
    """The build ends only after its progress has been reported."""
    monkeypatch.setattr(programs, "_HEARTBEAT_INTERVAL", 0.01)
    done = sources.directory / "done"
    script(sources.bin / "go", f"until [ -e {done} ]; do /bin/sleep 0.01; done; exit 7")
    with pytest.raises(CommandError, match="go build: exit code 7"):
        find_program(sources.program, lambda message: "still running after" in message and done.touch())


@only_etcd
def test_build_removes_go_caches(sources):
    """They take up about a gigabyte."""
    log, built = sources.directory / "log", sources.executable(sources.directory / "built")
    script(sources.bin / "go", f'echo "$GOPATH" "$GOCACHE" >{log}; /bin/cp {built} "$5"')
    assert sources.find() == sources.cached
    assert [Path(directory).parent.exists() for directory in log.read_text().split()] == [False, False]


def test_error_lists_every_source_in_order(sources):
    error = sources.error()
    first, *tried = error.message.splitlines()
    assert error.exit_code == UNAVAILABLE
    assert first.startswith(f"cannot find a usable {sources.program.title}.")
    labels = [*dict.fromkeys(line.removeprefix("  - ").split(":")[0] for line in tried)]
    assert labels == ["PATH", "cache", "release archive", {"etcd": "go build", "temporal": "conda-forge"}[sources.name]]
    assert "refused" in tried[-2]
    assert "on PATH" in tried[-1]
    assert "on PATH" in error.hint


def test_release_and_go_module_pin_same_etcd():
    assert f"\nrequire go.etcd.io/etcd/server/v3 v{ETCD.release.version}\n" in (ETCD_GO_MODULE / "go.mod").read_text()
    assert ETCD.fallback.version == ETCD.release.version


# ---- Differences between Temporal versions ----


@only_temporal
def test_server_older_than_the_database_is_skipped(online):
    """The search continues with the next source. If all are too old, none is fetched a second time."""
    (online.directory / "temporal.db").touch()
    (online.directory / "temporal.db-version").write_text("1.40\n")
    online.program = replace(required_temporal(online.directory), release=online.program.release)
    online.executable(online.bin / "temporal", "1.39.5")
    online.publish("1.39.0")
    online.installer(version="1.31.0")
    assert "server 1.40 or later" in online.error().hint
    online.messages.clear()
    assert f"older than 1.40, the version that wrote {online.directory}/temporal.db" in online.error().message
    assert online.messages == []
    online.executable(online.cached, "1.40.0")
    assert online.find() == online.cached


def test_news_feed_is_disabled_if_the_cli_has_one(tmp_path):
    """The flag is an error in older versions. If the CLI cannot tell, the server must not start without it."""
    flag = "--ui-disable-news-fetch"
    assert _disable_news(script(tmp_path / "new", f"echo '  {flag}'"), tmp_path) == [flag]
    assert _disable_news(script(tmp_path / "old", "echo '  --ui-ip'"), tmp_path) == []
    with pytest.raises(CalledProcessError):
        _disable_news(script(tmp_path / "broken", "exit 1"), tmp_path)


def test_deleted_database_requires_no_version(tmp_path):
    (tmp_path / "temporal.db-version").write_text("1.40\n")
    assert required_temporal(tmp_path) == TEMPORAL


# ---- On a hardened machine ----


def without_key_usage(ca):
    """Return the certificate of a trustme CA in PEM, issued again without the key usage extension."""
    original = x509.load_pem_x509_certificate(ca.cert_pem.bytes())
    builder = x509.CertificateBuilder(
        issuer_name=original.issuer,
        subject_name=original.subject,
        public_key=original.public_key(),
        serial_number=original.serial_number,
        not_valid_before=original.not_valid_before_utc,
        not_valid_after=original.not_valid_after_utc,
        extensions=[extension for extension in original.extensions if not isinstance(extension.value, x509.KeyUsage)],
    )
    key = serialization.load_pem_private_key(ca.private_key_pem.bytes(), None)
    return builder.sign(key, hashes.SHA256()).public_bytes(serialization.Encoding.PEM)


@pytest.fixture
def strict_by_default(monkeypatch):
    """Give every version of Python the default verification flags of 3.13."""
    create_default_context = ssl.create_default_context

    def create_strict_context():
        context = create_default_context()
        context.verify_flags |= ssl.VERIFY_X509_STRICT
        return context

    if sys.version_info < (3, 13):
        monkeypatch.setattr(ssl, "create_default_context", create_strict_context)
        monkeypatch.setattr(ssl, "_create_default_https_context", create_strict_context)


@only_temporal
@pytest.mark.parametrize("case", ["trusted", "another CA", "another host"])
def test_download_accepts_a_trusted_ca_without_key_usage(sources, strict_by_default, monkeypatch, tmp_path, case):
    """Company proxies often have such a CA. The chain and the host name are still verified."""
    ca, tls = trustme.CA(), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    ca.issue_cert("other.example" if case == "another host" else "127.0.0.1").configure_cert(tls)
    (tmp_path / "ca.pem").write_bytes(without_key_usage(trustme.CA() if case == "another CA" else ca))
    monkeypatch.setenv("SSL_CERT_FILE", str(tmp_path / "ca.pem"))
    sources.publish()
    with release_site(sources, tls):
        if case == "trusted":
            assert sources.find() == sources.cached
        else:
            assert "CERTIFICATE_VERIFY_FAILED" in sources.error().message


@only_temporal
def test_installer_run_by_root_does_not_get_another_users_home(sources, monkeypatch, tmp_path):
    """It keeps its own cache there."""
    if os.geteuid() == 0:
        os.chown(tmp_path, 65534, 65534)
    monkeypatch.setattr(os, "geteuid", lambda: 0)
    monkeypatch.setenv("HOME", str(tmp_path))
    script(sources.bin / "micromamba", 'echo "home is $HOME."; exit 1')
    assert f"home is {Path('~root').expanduser()}." in sources.error().message
