"""Prints memberflow's SBOM in CycloneDX format: its Python dependencies, and the programs that it may run."""

from __future__ import annotations

import json
import os
import subprocess
from collections.abc import Iterator
from typing import Any

from memberflow.local.programs import PROGRAMS, CondaPackage

_GO_MODULES = {"temporal": "github.com/temporalio/cli", "etcd": "go.etcd.io/etcd/server/v3"}
_SYSTEM_PROGRAMS = {
    "unshare": "Part of the system's util-linux. Isolates the local dev server.",
    "go": "Taken from PATH. Builds etcd for the demo if its release cannot be reached.",
    "conda": "micromamba, mamba or conda, taken from PATH. Installs temporalio-cli.",
}


def application(name: str, description: str, **fields: Any) -> dict[str, Any]:
    """Return the component of a program. Its scope is optional, because no release artifact contains it."""
    return {"type": "application", "name": name, "scope": "optional", "description": description, **fields}


def programs() -> Iterator[dict[str, Any]]:
    """Yield a component for each program that memberflow may run."""
    for name, program in PROGRAMS.items():
        release = program.release
        fallback = program.fallback
        archives = [
            {"type": "distribution", "url": f"{release.url}/{file}", "hashes": [{"alg": "SHA-256", "content": digest}]}
            for file, digest in release.archives.values()
        ]
        description = f"The official {program.title}. Downloaded on demand, unless it is installed."
        purl = f"pkg:golang/{_GO_MODULES[name]}@v{release.version}"
        yield application(name, description, version=release.version, purl=purl, externalReferences=archives)
        if isinstance(fallback, CondaPackage):
            description = f"conda-forge's build of the {program.title}. Used if the release cannot be reached."
            purl = f"pkg:conda/{fallback.package}@{fallback.version}?channel=conda-forge"
            yield application(fallback.package, description, version=fallback.version, purl=purl)
    yield from (application(name, description) for name, description in _SYSTEM_PROGRAMS.items())


def main() -> None:
    """Print the SBOM. Run this with `uv run`, which sets UV."""
    export = ["export", "--frozen", "--no-dev", "--format", "cyclonedx1.5", "--preview-features", "sbom-export"]
    sbom = json.loads(subprocess.run([os.environ["UV"], *export], stdout=subprocess.PIPE, check=True).stdout)
    sbom["components"] += programs()
    print(json.dumps(sbom, indent=2))


if __name__ == "__main__":
    main()
