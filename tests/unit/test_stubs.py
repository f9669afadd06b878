"""The committed gRPC stubs must match the output of `make stubs`, as etcd's own `verify_genproto` checks."""

from __future__ import annotations

import re
import shlex
import subprocess
import sys

import pytest

from support.repository import ROOT

STUBS = ROOT / "memberflow" / "etcd" / "stubs"
MAKEFILE = (ROOT / "Makefile").read_text()


def protos():
    """Return the .proto files that the Makefile lists."""
    match = re.search(r"^STUBS := (.+)$", MAKEFILE, re.MULTILINE)
    assert match, "the Makefile does not define STUBS"
    return match[1].split()


def generate(directory):
    """Run the command of the Makefile's `stubs` target with a different output directory."""
    match = re.search(r"^\t.*python (-m grpc_tools\.protoc .*) \$\(STUBS\)$", MAKEFILE, re.MULTILINE)
    assert match, "the Makefile's `stubs` target does not run protoc"
    command = [word.replace("_out=.", f"_out={directory}") for word in shlex.split(match[1])]
    result = subprocess.run(
        [sys.executable, *command, *protos()], cwd=ROOT, capture_output=True, text=True, check=False
    )
    assert result.returncode == 0, result.stderr
    return directory / STUBS.relative_to(ROOT)


def read_stubs(directory):
    return {path.name: path.read_text() for path in directory.glob("*_pb2*.py*")}


def test_makefile_lists_every_proto_file():
    """The stubs of a file that the Makefile omits would never be regenerated."""
    assert sorted(protos()) == sorted(str(path.relative_to(ROOT)) for path in STUBS.glob("*.proto"))


def test_stubs_are_up_to_date(tmp_path):
    """No stub is stale, missing or left over from a deleted .proto file."""
    committed, fresh = read_stubs(STUBS), read_stubs(generate(tmp_path))
    stale = sorted(name for name in committed.keys() | fresh.keys() if committed.get(name) != fresh.get(name))
    if stale:
        pytest.fail(
            f"these stubs differ from what the installed grpcio-tools generates: {', '.join(stale)}; "
            "run `make stubs` and commit the result",
            pytrace=False,
        )
