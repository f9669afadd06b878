"""The only reader of the environment."""

from __future__ import annotations

import logging
import os
import re
from dataclasses import dataclass
from importlib.metadata import version
from pathlib import Path
from pkgutil import resolve_name
from typing import TYPE_CHECKING, Any
from urllib.parse import urlsplit

from memberflow.membership.errors import InvalidConfiguration
from memberflow.messages.queues import TASK_QUEUE

if TYPE_CHECKING:
    from temporalio.client import Plugin
    from temporalio.runtime import PrometheusConfig, Runtime

_OF_THE_MACHINE = Path("/etc/memberflow/clusters.toml")


@dataclass(frozen=True)
class Deployment:
    """The Temporal worker deployment that a worker belongs to, and the worker's version in it."""

    name: str
    build_id: str


@dataclass(frozen=True)
class Settings:
    """All settings that do not come from the command line."""

    #: The queue of the workflows.
    task_queue: str
    clusters_file: Path
    #: The arguments for `temporalio.client.Client.connect`. A worker has the plugins of its client.
    temporal: dict[str, Any]
    #: For workers only. None: they belong to no deployment.
    deployment: Deployment | None = None
    #: For workers only: host and port of the metrics. None: no metrics.
    metrics: tuple[str, int] | None = None

    @property
    def address(self) -> str:
        """The address of Temporal. Empty: none is configured."""
        return str(self.temporal.get("target_host", ""))

    @property
    def namespace(self) -> str:
        return str(self.temporal.get("namespace", "default"))

    @property
    def is_local_temporal(self) -> bool:
        """Whether it is the Temporal of `memberflow up`, which is reached by a socket."""
        return self.address.startswith("unix:")

    @property
    def patience(self) -> float:
        """Seconds in which a worker comes up that starts at this moment, as at a boot."""
        return 60.0 if self.is_local_temporal else 15.0


def read_settings(deployment: str = "", metrics: str = "") -> Settings:
    """
    The settings from the environment. The connection comes from Temporal's own variables and profiles.

    `deployment` and `metrics` override their variables.

    Raises InvalidConfiguration, with the variable or file, for an unreadable configuration.
    """
    return Settings(
        task_queue=task_queue(),
        clusters_file=clusters_file(),
        temporal=_temporal(),
        deployment=_deployment(deployment or os.environ.get("MEMBERFLOW_DEPLOYMENT", "")),
        metrics=_metrics(metrics or os.environ.get("MEMBERFLOW_METRICS", "")),
    )


def task_queue() -> str:
    """The queue of the workflows."""
    return os.environ.get("MEMBERFLOW_TASK_QUEUE") or TASK_QUEUE


def build_id() -> str:
    """The version of this program, or the value of MEMBERFLOW_BUILD_ID for a custom build."""
    return os.environ.get("MEMBERFLOW_BUILD_ID") or version("memberflow")


def _deployment(name: str) -> Deployment | None:
    if not name:
        return None
    if len(name) > 255 or "." in name or name.startswith("__"):
        raise InvalidConfiguration(
            f"{name!r} is not a name for a worker deployment: use 255 characters at most, no '.', and no leading '__' "
            "(--deployment or MEMBERFLOW_DEPLOYMENT)"
        )
    return Deployment(name, build_id())


def _metrics(address: str) -> tuple[str, int] | None:
    if not address:
        return None
    try:
        parts = urlsplit(f"//{address}")
        host, port = parts.hostname, parts.port
    except ValueError:
        host = port = None
    if not host or port is None or parts.netloc != address:
        raise InvalidConfiguration(
            f"{address!r} is not an address for the metrics: write HOST:PORT, as in 0.0.0.0:9464 "
            "(--metrics or MEMBERFLOW_METRICS)"
        )
    return host, port


def quiet_runtime(metrics: PrometheusConfig | None = None) -> Runtime:
    """
    A Temporal runtime whose core logs through `logging`. By default it logs to stdout, which belongs to answers.

    `metrics`: where it shows its metrics. None: it keeps none.
    """
    from temporalio.runtime import LogForwardingConfig, LoggingConfig, Runtime, TelemetryConfig, TelemetryFilter

    core = logging.getLogger("temporal.core")
    core.addHandler(logging.NullHandler())  # only workers have a log: Python prints warnings that no handler takes
    forwarding = LogForwardingConfig(logger=core)
    # At each connection through a Unix socket, the core warns that it looks up no address.
    levels = f"{TelemetryFilter(core_level='WARN', other_level='ERROR').formatted()},temporal_sdk_bridge::client=ERROR"
    logs = LoggingConfig(filter=levels, forwarding=forwarding)
    return Runtime(telemetry=TelemetryConfig(logging=logs, metrics=metrics, attach_service_name=False))


def clusters_file() -> Path:
    """
    The clusters file of a worker on this machine. It may be missing: `memberflow setup` creates it there.

    Raises InvalidConfiguration where another user has put one into the current folder. It could have any file of ours
    sent to a server, as a password.
    """
    if path := os.environ.get("MEMBERFLOW_CLUSTERS"):
        return Path(path)
    places = clusters_files()
    found = next((path for path in places if path.exists()), places[-1 if os.geteuid() == 0 else -2])
    if found == places[0] and found.exists() and found.stat().st_uid not in (0, os.geteuid()):
        why = "belongs to another user. If you trust it, name it in MEMBERFLOW_CLUSTERS"
        raise InvalidConfiguration(f"{found.absolute()} {why}")
    return found


def clusters_files() -> tuple[Path, ...]:
    """The places of the clusters file where no variable names it. The first file counts."""
    here = Path("clusters.toml")
    try:
        return here, _folder("XDG_CONFIG_HOME", "~/.config") / "memberflow" / "clusters.toml", _OF_THE_MACHINE
    except InvalidConfiguration:  # a user without a home, as in a container
        return here, _OF_THE_MACHINE


def is_temporal_configured() -> bool:
    """Whether TEMPORAL_ADDRESS or a profile has an address. Raises InvalidConfiguration for an unreadable profile."""
    if os.environ.get("TEMPORAL_ADDRESS"):
        return True
    if not {"TEMPORAL_CONFIG_FILE", "TEMPORAL_PROFILE"} & os.environ.keys():
        # The SDK takes long to load. So it is asked only where there may be a profile, on Linux or on macOS.
        folders = (_folder("XDG_CONFIG_HOME", "~/.config"), _folder("HOME", "~") / "Library" / "Application Support")
        if not any((folder / "temporalio" / "temporal.toml").exists() for folder in folders):
            return False
    return "target_host" in _temporal_options()


def _temporal() -> dict[str, Any]:
    named = os.environ.get("MEMBERFLOW_PLUGINS", "").split(",")
    plugins = {"plugins": [_plugin(entry) for entry in named if entry.strip()]}
    address = os.environ.get("TEMPORAL_ADDRESS", "")
    if address.startswith("unix:"):
        return {"target_host": address, "namespace": "default", **plugins}
    return {"namespace": "default", **_temporal_options(), **plugins}


def _temporal_options() -> dict[str, Any]:
    """The options for the SDK's connect, from its own variables and profiles."""
    from temporalio.envconfig import ClientConfig

    # The SDK silently ignores a missing configuration file.
    named = os.environ.get("TEMPORAL_CONFIG_FILE")
    if named and not Path(named).is_file():
        raise InvalidConfiguration(f"TEMPORAL_CONFIG_FILE: no such file: {named}")
    try:
        # CI systems set a secret that does not exist to an empty text. The SDK would take that for a key.
        told = {name: value for name, value in os.environ.items() if value}
        options = dict(ClientConfig.load_client_connect_config(override_env_vars=told))
    except Exception as error:  # noqa: BLE001  (the SDK raises RuntimeError and others, by what is wrong)
        # The lines after the first quote the file, and a key may be in it.
        why = f"{str(error).splitlines()[0]} (the line is not shown: it may hold a key)"
        raise InvalidConfiguration(f"Temporal's configuration (TEMPORAL_* or its TOML file): {why}") from None
    address = str(options.get("target_host", "temporal:7233"))
    if not re.fullmatch(r"[^/]+:\d+", address):
        raise InvalidConfiguration(f"TEMPORAL_ADDRESS: write host:port, as in temporal.example:7233, not {address!r}")
    return options


def _plugin(entry: str) -> Plugin:
    """The plugin that is written as `package.module:object`."""
    from temporalio.client import Plugin

    try:
        plugin = resolve_name(entry.strip())
    except Exception as error:
        raise InvalidConfiguration(
            f"MEMBERFLOW_PLUGINS: {entry!r} cannot be loaded: {type(error).__name__}: {error} (write "
            "package.module:object, and install the package beside memberflow or add its folder to PYTHONPATH)"
        ) from error
    if not isinstance(plugin, Plugin):
        raise InvalidConfiguration(
            f"MEMBERFLOW_PLUGINS: {entry!r} is not a plugin of Temporal: name an object of the class "
            "temporalio.plugin.SimplePlugin"
        )
    return plugin


def cache_dir() -> Path:
    """The folder of downloaded and built binaries. Raises InvalidConfiguration for a user without a home."""
    named = os.environ.get("MEMBERFLOW_CACHE")
    return _folder("MEMBERFLOW_CACHE", named) if named else _folder("XDG_CACHE_HOME", "~/.cache") / "memberflow"


def state_dir() -> Path:
    """The folder in which `memberflow up` keeps its data. Raises InvalidConfiguration for a user without a home."""
    return _folder("XDG_STATE_HOME", "~/.local/state") / "memberflow"


def _folder(variable: str, default: str) -> Path:
    try:
        return Path(os.environ.get(variable) or default).expanduser().absolute()
    except RuntimeError:
        raise InvalidConfiguration(f"this user has no home directory: set HOME or {variable}") from None
