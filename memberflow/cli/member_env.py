"""The ETCD_* values with which new members are started: written to files, or named for a person."""

from __future__ import annotations

from dataclasses import dataclass, field
from pathlib import Path
from tempfile import NamedTemporaryFile

from temporalio.client import Client

from memberflow.cli.terminal import print_stderr
from memberflow.client.change_status import ChangeStatus, outcome_so_far, read_member_env
from memberflow.client.errors import FAILED, UNAVAILABLE, USAGE, CommandError
from memberflow.local.files import write_atomically
from memberflow.membership.model import MemberEnv
from memberflow.messages.ids import parse_change_id
from memberflow.messages.outcomes import Outcome
from memberflow.messages.views import ChangeView


@dataclass
class MemberEnvWriter:
    """Gives out the handover of each new member, as soon as it is known and whenever it changes."""

    #: The file for each member. Other members have none, whatever an answer says.
    files: dict[str, Path] = field(default_factory=dict)
    #: The values in the files, by member.
    given: dict[str, MemberEnv] = field(default_factory=dict)
    #: Members whose values a person was told of.
    _told: set[str] = field(default_factory=set)
    #: The view of the change when its values were last read. They are read again when the view has changed.
    _asked: ChangeView | None = None

    def __post_init__(self) -> None:
        """Raises CommandError with USAGE when a file could not be written."""
        for path in self.files.values():
            check_writable(path)

    async def give(self, client: Client, seen: ChangeStatus) -> None:
        """Writes the file of the member that joins now, or says where its values are."""
        change = seen.running or seen
        cluster, _, name = parse_change_id(change.run.workflow_id)
        if name in self.files and (change.end or (change.has_added and change.view is not self._asked)):
            self._asked = change.view
            await self._renew(client, change)
        if _waits_for_start(change) and name not in self._told:
            self._told.add(name)
            has_file = name in self.given
            values = f"{self.files[name]} has" if has_file else f"`memberflow env {cluster} {name}` prints"
            flags = "".join(f". It also needs `{flag}`" for flag in (change.view.flags if change.view else ()))
            print_stderr(f"{name} is added. {values} the values for its first start{flags}")

    async def _renew(self, client: Client, change: ChangeStatus) -> None:
        cluster, _, name = parse_change_id(change.run.workflow_id)
        try:
            found = await read_member_env(client, change)
        except CommandError as error:
            if error.code == UNAVAILABLE:
                self._asked = None  # the next look asks again
                return
            raise
        if found and found != self.given.get(name):
            self.given[name] = found
            _write(self.files[name], found, cluster)

    def is_added(self, seen: ChangeStatus, name: str) -> bool:
        """Whether the new member may be started."""
        change = seen.running or seen
        is_its_own = parse_change_id(change.run.workflow_id)[2] == name
        return is_its_own and change.has_added and (name in self.given or name not in self.files)

    def outcome(self, seen: ChangeStatus, name: str) -> Outcome:
        """The outcome for a caller that needs no more than this member's values, with the next step."""
        change = seen.running or seen
        cluster = parse_change_id(change.run.workflow_id)[0]
        values = str(self.files.get(name, f"`memberflow env {cluster} {name}`"))
        flags = "".join(f" and `{flag}`" for flag in (change.view.flags if change.view else ()))
        start_it = f"start etcd on its machine with the values of {values}{flags}, then "
        hint = f"{start_it}`memberflow watch {cluster} {name}`"
        return outcome_so_far(change, "added").model_copy(update={"hint": hint, "reason": None})

    def warn_unwritten(self) -> None:
        """Says which files were not written although the change went through."""
        for name, path in self.files.items():
            if name not in self.given:
                print_stderr(f"{path} is left as it is: {name} votes already, and may have lost its data")


def _waits_for_start(change: ChangeStatus) -> bool:
    """Whether the added member has not started yet. A learner that an earlier join has left may run already."""
    added = change.view is not None and change.view.stage == "sync"
    return added and change.progress is not None and change.progress.phase == "not started"


def as_text(member_env: MemberEnv) -> str:
    """A line for each value, in the form that systemd's EnvironmentFile and shells read."""
    return "".join(f"{key}={value}\n" for key, value in member_env.env().items())


def check_writable(path: Path) -> None:
    """Raises CommandError with USAGE, and with the path, when no handover could be written there."""
    if not path.parent.is_dir():
        raise CommandError(USAGE, f"no such directory: {path.parent}")
    if path.is_symlink() or (path.exists() and not path.is_file()):
        raise CommandError(USAGE, f"{path} is there, and is no file")
    try:
        with NamedTemporaryFile(dir=path.parent):
            pass
    except OSError as error:
        raise CommandError(USAGE, f"{path} can't be written: {error.strerror}") from None


def _write(path: Path, member_env: MemberEnv, cluster: str) -> None:
    """
    Writes the handover in one step, so that a boot script never reads half of it.

    Raises CommandError with FAILED when the file cannot be written any more. The change goes on without it.
    """
    try:
        write_atomically(path, as_text(member_env).encode(), 0o644)
    except OSError as error:
        text = f"{member_env.name} is added, but {path} can't be written: {error.strerror}"
        hint = f"`memberflow env {cluster} {member_env.name}` prints the values. The change goes on"
        raise CommandError(FAILED, text, hint) from None
