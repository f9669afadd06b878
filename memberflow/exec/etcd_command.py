"""
Read and override the settings of an etcd command line, by etcd's own rules (server/etcdmain/config.go).

A configuration file silences every flag and variable. Otherwise the last occurrence of a flag wins, and a variable
counts if it is not empty. Every restart imports this module, so it must not import anything slow.
"""

from __future__ import annotations

import os
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING

from memberflow.client.errors import USAGE, CommandError

if TYPE_CHECKING:
    from yaml import MappingNode

_DISCOVERY_SETTINGS = ("discovery", "discovery-srv", "discovery-token", "discovery-endpoints")
# Go's flag package takes the next argument as the value of these flags, even if it starts with a dash.
_VALUE_FLAGS = frozenset(
    {"name", "data-dir", "wal-dir", "config-file", "initial-advertise-peer-urls", "initial-cluster-token"}
)
_FALSE_VALUES = ("", "0", "f", "false", "n", "no", "off")
_YAML_STRING = "tag:yaml.org,2002:str"
_YAML_NULL = "tag:yaml.org,2002:null"
# These variables configure memberflow, and may hold Temporal's credentials or a plugin's key.
_PRIVATE_PREFIXES = ("TEMPORAL_", "MEMBERFLOW_")


@dataclass(frozen=True)
class EtcdCommand:
    """An etcd command line, its environment, and the settings that etcd will take from them."""

    argv: tuple[str, ...]
    #: The environment for etcd, without memberflow's own variables.
    env: Mapping[str, str]
    #: The values in effect, by flag name without dashes. Settings that are left at their defaults are missing.
    settings: Mapping[str, str]
    #: The arguments that are neither flags nor values. etcd accepts none, so they reveal a wrapper such as `sh -c`.
    positionals: tuple[str, ...] = ()
    #: The parsed configuration file, or None if there is none.
    config: MappingNode | None = None

    @property
    def name(self) -> str:
        return self.settings.get("name", "")

    @property
    def peer_urls(self) -> tuple[str, ...]:
        return tuple(filter(None, self.settings.get("initial-advertise-peer-urls", "").split(",")))

    @property
    def data_dir(self) -> Path:
        return Path(self.settings.get("data-dir") or f"{self.name or 'default'}.etcd").absolute()

    @property
    def wal_dir(self) -> Path:
        return Path(self.settings.get("wal-dir") or self.data_dir / "member" / "wal").absolute()

    def check_first_start(self) -> None:
        """Raise CommandError with USAGE, naming the setting, unless this command can start a member without data."""
        if self.positionals:
            message = f"unexpected argument {self.positionals[0]!r} in the etcd command"
            raise CommandError(USAGE, message, "put etcd itself after `--`, and any wrapper before `memberflow exec`")
        for setting in ("name", "initial-advertise-peer-urls"):
            if not self.settings.get(setting):
                raise CommandError(USAGE, f"{self.describe(setting)} is not set", "set it to this member's own value")
        # The overrides of a first start would hide such a conflict, and then every restart would fail.
        if not self.config:
            flags, _ = _parse_flags(self.argv[1:])
            for flag in flags:
                if _variable(flag) in self.env:
                    message = f"both --{flag} and {_variable(flag)} are set, which etcd rejects"
                    raise CommandError(USAGE, message, "remove one of them")
        for setting in _DISCOVERY_SETTINGS:
            if self.settings.get(setting):
                message = f"{self.describe(setting)} is set, but discovery could bootstrap a new cluster"
                raise CommandError(USAGE, message, "remove it; memberflow supplies the member list")
        if self.settings.get("force-new-cluster", "").lower() not in _FALSE_VALUES:
            message = f"{self.describe('force-new-cluster')} is set, so this member would leave the cluster on restart"
            raise CommandError(USAGE, message, "remove it")

    def check_bootstrap(self) -> None:
        """Raise CommandError with USAGE unless the initial cluster lists this member. etcd's default is one member."""
        entries = self.settings.get("initial-cluster", "").split(",")
        names = [entry.partition("=")[0] for entry in entries]
        if self.name not in names:
            message = f"the bootstrap marker needs {self.describe('initial-cluster')} to list {self.name}"
            raise CommandError(USAGE, message, "list every founding member there, or delete the marker to join instead")

    def describe(self, setting: str) -> str:
        """Name a setting as the user has to write it."""
        return f"`{setting}` in the --config-file" if self.config else f"--{setting} ({_variable(setting)})"

    def with_overrides(self, overrides: Mapping[str, str]) -> tuple[list[str], dict[str, str]]:
        """
        Return the arguments and the environment that start etcd with these settings, wherever the user has set them.

        etcd exits if a flag's variable is set as well, even to the same value. A configuration file is never modified:
        etcd reads a patched copy from an inherited file descriptor.
        """
        if overrides and self.config:
            overrides = {"config-file": _patched_copy(self.config, overrides, self.data_dir)}
        shadowed = set(map(_variable, overrides))
        argv = [*self.argv, *(f"--{setting}={value}" for setting, value in overrides.items())]
        return argv, {key: value for key, value in self.env.items() if key not in shadowed}


def read_etcd_command(argv: Sequence[str], environment: Mapping[str, str] = os.environ) -> EtcdCommand:
    """Parse an etcd command line. Raises CommandError with USAGE if its configuration file is unusable."""
    env = {key: value for key, value in environment.items() if not key.startswith(_PRIVATE_PREFIXES)}
    flags, positionals = _parse_flags(argv[1:])
    if path := flags.get("config-file") or env.get("ETCD_CONFIG_FILE"):
        config = _load_config(path)
        return EtcdCommand(tuple(argv), env, _settings_in(config), positionals, config)
    variables = {setting_of(key): value for key, value in env.items() if key.startswith("ETCD_") and value}
    return EtcdCommand(tuple(argv), env, variables | flags, positionals)


def setting_of(variable: str) -> str:
    """Return the flag name, without dashes, that corresponds to an ETCD_* variable."""
    return variable.removeprefix("ETCD_").lower().replace("_", "-")


def _variable(setting: str) -> str:
    return f"ETCD_{setting.upper().replace('-', '_')}"


def _parse_flags(arguments: Sequence[str]) -> tuple[dict[str, str], tuple[str, ...]]:
    """Return the flags and the positional arguments. etcd takes no positionals, so a word after a flag is its value."""
    flags = {}
    positionals = []
    remaining = list(arguments)
    while remaining:
        argument = remaining.pop(0)
        name, equals, value = argument.lstrip("-").partition("=")
        if not name or not argument.startswith("-"):
            positionals.append(argument)
        elif equals:
            flags[name] = value
        elif remaining and (name in _VALUE_FLAGS or not remaining[0].startswith("-")):
            flags[name] = remaining.pop(0)
        else:
            flags[name] = "true"
    return flags, tuple(positionals)


def _load_config(path: str) -> MappingNode:
    """Parse the file into nodes rather than values, so that a patched copy keeps every scalar as it was written."""
    import yaml

    try:
        # etcd's parser is a port of libyaml, which accepts more than the pure Python one, such as tabs in JSON.
        loader = getattr(yaml, "CSafeLoader", yaml.SafeLoader)
        config = next(iter(yaml.compose_all(Path(path).read_bytes(), loader)), None)
        if not isinstance(config, yaml.MappingNode):
            raise CommandError(USAGE, f"--config-file {path} does not contain any settings")
        yaml.constructor.SafeConstructor().flatten_mapping(config)
    except OSError as error:
        raise CommandError(USAGE, f"cannot read --config-file {path}: {error.strerror}") from None
    except yaml.YAMLError as error:
        # The parser's message quotes the file, which may contain a password.
        mark = getattr(error, "problem_mark", None)
        line = f" (line {mark.line + 1})" if mark else ""
        raise CommandError(USAGE, f"--config-file {path} is not valid YAML{line}") from None
    return config


def _settings_in(config: MappingNode) -> dict[str, str]:
    """Return the settings that have a scalar value."""
    settings = {}
    for key, node in config.value:
        if node.tag != _YAML_NULL and isinstance(node.value, str):
            # etcd converts the file to JSON, whose keys Go matches without regard to case.
            settings[str(key.value).lower()] = node.value
    return settings


def _patched_copy(config: MappingNode, overrides: Mapping[str, str], directory: Path) -> str:
    """Write the configuration with these overrides to an unlinked file, and return the path at which etcd reads it."""
    from tempfile import TemporaryFile

    import yaml

    kept = [(key, value) for key, value in config.value if str(key.value).lower() not in overrides]
    added = [
        (yaml.ScalarNode(_YAML_STRING, key), yaml.ScalarNode(_YAML_STRING, value, style='"'))
        for key, value in overrides.items()
    ]
    # Portable builds of Python, such as conda-forge's, lack `os.memfd_create`. A service may have no writable /tmp.
    with TemporaryFile("w", encoding="utf-8", dir=directory) as file:
        yaml.serialize(yaml.MappingNode(config.tag, kept + added), file)
        descriptor = os.dup(file.fileno())
    os.set_inheritable(descriptor, True)
    return f"/proc/self/fd/{descriptor}"
