#!/usr/bin/env bash
# Builds the release artifacts into DIRECTORY (default: dist): the wheel, a self-contained executable, the alerting
# rules, an SBOM and SHA256SUMS.
# Set ARCH="x86_64 aarch64" to build one executable per architecture.
#
#   deploy/dist.sh [DIRECTORY]
set -euo pipefail
umask 022
cd "$(dirname "$0")/.."
out=$(realpath "${1:-dist}")
uv=${UV:-uv}
version=$("$uv" version --short)
pythons=$(grep '^PYTHON_VERSIONS = ' deploy/preamble.py | grep -oE '3\.[0-9]+')
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

# Pin the wheel's dependencies to the tested versions, so that users do not need a constraints file.
mkdir "$work/source"
cp -r LICENSE NOTICE README.md activities memberflow pyproject.toml worker.py workflows "$work/source"
cp deploy/preamble.py "$work"
chmod -R u=rwX,go=rX "$work"/* # the archives record the modes, which must not be those of the clone
sed -e '1i dependencies = [' -e 's/.*/"&",/' -e '$a ]' deploy/constraints.txt >"$work/pinned"
sed -i -e "/^dependencies = \[/r $work/pinned" -e '/^dependencies = \[/,/^\]/d' "$work/source/pyproject.toml"
rm -f "$out"/memberflow-* "$out"/SHA256SUMS
"$uv" build --quiet --wheel --out-dir "$out" "$work/source"

"$uv" export --quiet --frozen --no-dev --no-emit-project --output-file "$work/locked.txt" >/dev/null
"$uv" run --quiet --frozen python deploy/sbom.py >"$out/memberflow-$version.cdx.json"
"$uv" pip install --quiet --target "$work/shiv" --require-hashes --requirements deploy/shiv.txt
for arch in ${ARCH:-$(uname -m)}; do
    site="$work/$arch"
    # Extension modules have the Python version in their file names, so one directory can hold all versions.
    for python in $pythons; do
        "$uv" pip install --quiet --python-version "$python" --python-platform "$arch-manylinux_2_28" \
            --target "$site-$python" --require-hashes --requirements "$work/locked.txt"
        cp -r "$site-$python/." "$site"
    done
    "$uv" pip install --quiet --no-cache --no-deps --target "$site" "$out"/*.whl
    find "$site" -name __pycache__ -prune -exec rm -rf {} +
    chmod -R u=rwX,go=rX "$site" # nor those of uv's cache
    PYTHONPATH="$work/shiv" "$uv" run --quiet --no-project python deploy/run_shiv.py --compressed \
        --console-script memberflow --python '/usr/bin/env python3' --site-packages "$site" --preamble "$work/preamble.py" \
        --output-file "$out/memberflow-$version-linux-$arch.pyz"
done

install -m 0644 deploy/prometheus/memberflow.rules.yaml "$out/memberflow-$version.rules.yaml"
cd "$out"
sha256sum -- memberflow-* >SHA256SUMS
