"""Format the commands that hints suggest, so that they can be pasted into a shell."""

from __future__ import annotations

import re
import shlex
from collections.abc import Iterable

# Matches what `use_options` returns.
_USE_OPTIONS = re.compile(r"use (?:(--force)|`(--[^`]+)`)")


def format_command(*words: str, **options: str | bool | Iterable[str] | None) -> str:
    """
    Return a memberflow command line in which every word is quoted for a POSIX shell. Empty words are left out.

    `peer_url=["a", "b"]` becomes `--peer-url a --peer-url b`, and `force=True` becomes `--force`. An option whose value
    is false or empty is left out.
    """
    line = ["memberflow", *filter(None, words)]
    for name, value in options.items():
        flag = f"--{name.replace('_', '-')}"
        if value is True:
            line.append(flag)
        elif value:
            items = [value] if isinstance(value, str) else value
            for item in items:
                line += [flag, item]
    return shlex.join(line)


def watch_command(cluster: str, member: str) -> str:
    """Return the command that follows a change and exits as it does. An empty `member` stands for the apply."""
    return format_command("watch", cluster, member, operation=None if member else "apply")


def use_options(options: str) -> str:
    """
    Return the phrase with which a hint suggests options of `remove` or `replace`, such as "use --force".

    `apply` lacks those options, so it replaces this phrase with `expand_options`.
    """
    return "use --force" if options == "--force" else f"use `{options}`"


def expand_options(hint: str, action: str, command: str) -> str:
    """Replace each phrase from `use_options` in a hint with "ACTION `COMMAND OPTIONS`"."""
    return _USE_OPTIONS.sub(lambda match: f"{action} `{command} {match[1] or match[2]}`", hint)


def format_etcdctl(*words: str, endpoint: str = "") -> str:
    """
    Return an etcdctl command line in which every word is quoted for a POSIX shell.

    `endpoint` overrides the shell's ETCDCTL_ENDPOINTS. It cannot be a flag, because etcdctl exits if a flag and its
    variable are both set (etcd's pkg/flags/flag.go).
    """
    variable = f"ETCDCTL_ENDPOINTS={shlex.quote(endpoint)} " if endpoint else ""
    return variable + shlex.join(["etcdctl", *words])
