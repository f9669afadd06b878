"""Prints memberflow's SBOM in CycloneDX format: its Python dependencies, and the programs that it may fetch and run."""

from __future__ import annotations

import json
import os
import subprocess
from typing import Any

from memberflow.local.programs import PROGRAMS, CondaPackage, Program


def component(program: Program) -> dict[str, Any]:
    """Return the component of a program. Its scope is optional, because no release artifact contains it."""
    release, fallback = program.release, program.fallback
    fallback_source = (
        f"conda-forge's package {fallback.package} {fallback.version}"
        if isinstance(fallback, CondaPackage)
        else f"a build of its Go module, version {fallback.version}"
    )
    return {
        "type": "application",
        "bom-ref": f"{program.name}@{release.version}",
        "name": program.name,
        "version": release.version,
        "scope": "optional",
        "description": f"{program.title}. If it is not installed, the local mode or the demo fetches the official "
        f"release or, if that cannot be reached, {fallback_source}.",
        "externalReferences": [
            {"type": "distribution", "url": f"{release.url}/{file}", "hashes": [{"alg": "SHA-256", "content": digest}]}
            for file, digest in release.archives.values()
        ],
    }


def main() -> None:
    """Print the SBOM. Run this with `uv run`, which sets UV."""
    export = ["export", "--frozen", "--no-dev", "--format", "cyclonedx1.5", "--preview-features", "sbom-export"]
    sbom = json.loads(subprocess.run([os.environ["UV"], *export], stdout=subprocess.PIPE, check=True).stdout)
    sbom["components"] += map(component, PROGRAMS.values())
    print(json.dumps(sbom, indent=2))


if __name__ == "__main__":
    main()
