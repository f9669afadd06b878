#!/usr/bin/env bash
# Installs the CLI as PREFIX/bin/memberflow, with dependencies pinned to the tested versions. The Temporal CLI goes into
# the installation, where every user finds it. DEV_SERVER=no omits it, for a shared Temporal.
#
#   deploy/install.sh PREFIX
set -euo pipefail
umask 022
mkdir -p "$1"
prefix=$(cd "$1" && pwd)
lib=$prefix/lib/memberflow
memberflow=$prefix/bin/memberflow
cd "$(dirname "$0")/.."

# Root may run this in another user's clone, and with that user's HOME, so build in a copy and use no cache. The copy is
# not in /tmp, which may be mounted noexec.
export PIP_NO_CACHE_DIR=1 UV_NO_CACHE=1
work=$lib/.build
trap 'rm -rf "$work"' EXIT
rm -rf "$work"
mkdir -p "$work/deploy"
cp -R LICENSE Makefile NOTICE README.md activities memberflow pyproject.toml worker.py workflows "$work"
cp deploy/uv.txt "$work/deploy"
uv=${UV:-uv}
if [[ $uv == .uv/bin/uv ]]; then
    make --no-print-directory -C "$work" "$uv"
    uv=$work/$uv
fi

UV_TOOL_BIN_DIR=$prefix/bin UV_TOOL_DIR=$lib UV_PYTHON_INSTALL_DIR=$lib/python \
    "$uv" tool install --quiet --force --constraints deploy/constraints.txt "$work"
rm -rf "$lib/memberflow/libexec"
chmod -R a+rX "$lib" # some files have the modes of the clone, or of an earlier installation

if [[ ${DEV_SERVER:-} != no ]]; then
    if temporal=$("$memberflow" fetch); then
        install -m 0755 "$temporal" "$lib/temporal"
    elif [[ -x $lib/temporal ]]; then
        echo "Keeping the Temporal CLI of the previous installation." >&2
    else
        echo "memberflow is installed, but without the Temporal CLI for its local dev server." >&2
        exit 1
    fi
    install -d "$lib/memberflow/libexec"
    ln -s ../../temporal "$lib/memberflow/libexec/temporal"
fi

echo "Installed $("$memberflow" --version) as $memberflow."
[[ $(command -v memberflow) -ef $memberflow ]] || echo "Put $prefix/bin at the start of your PATH."
printf 'Next: in a shell in which etcdctl works, register your cluster:\n  memberflow setup prod\n'
