"""memberflow setup"""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING

from memberflow.cli.app import SET_UP, app, examples, run
from memberflow.cli.options import Json, NewCluster, Output
from memberflow.client.errors import UNAVAILABLE, USAGE, CommandError, command_error
from memberflow.membership.errors import ClusterUnreachable, MemberflowError

if TYPE_CHECKING:
    from memberflow.local.etcd_detection import DetectedEtcd
    from memberflow.membership.model import ClusterStatus
    from memberflow.messages.inspection import Inspection

_TEMPLATE = """\
[clusters.{name}]
endpoints = ["https://10.0.0.11:2379", "https://10.0.0.12:2379"]
ca = "/etc/etcd/ca.crt"
cert = "/etc/etcd/client.crt"
key = "/etc/etcd/client.key"
"""


@app.command(rich_help_panel=SET_UP, epilog=examples("memberflow setup prod"))
def setup(cluster: NewCluster, output: Output = None, json: Json = False) -> None:
    """
    Add a cluster to the clusters file, and check it.

    Endpoints and certificates are those of etcdctl in this shell (ETCDCTL_ENDPOINTS or ETCDCTL_DISCOVERY_SRV,
    ETCDCTL_CACERT, ETCDCTL_CERT, ETCDCTL_KEY, ETCDCTL_USER), or otherwise those of the API server on this machine. A
    cluster that is in the file already is only checked.
    """
    from memberflow.cli.session import local_temporal

    entry = _find_entry(cluster)
    if entry.known:
        entry.write(entry.known)
    try:
        local_temporal.begin()
        run(_check(entry), json=json, output=output)
    except KeyboardInterrupt:
        if entry.known:
            entry.take_back()
        raise
    except (CommandError, MemberflowError) as raised:
        error = command_error(raised)
        if entry.known is None:
            raise _tell_unused(entry, error) from None
        told = f"{cluster} is in {entry.file}, and could not be checked"
        if error.code != UNAVAILABLE:  # only a worker can tell that the table is wrong
            entry.take_back()
            told = f"{cluster} is not set up"
        hint = error.hint or f"check {entry.known.source} and the name {cluster}, and run it again"
        if hint == ClusterUnreachable.hint:  # it names the table, which is gone
            hint = f"check the endpoints and certificates in {entry.known.source}, and that most voters run"
        raise CommandError(error.code, f"{told}: {error.message}", hint) from None


class Entry:
    """The table of one cluster in the clusters file."""

    def __init__(self, file: Path, cluster: str, before: str | None, known: DetectedEtcd | None) -> None:
        self.file, self.cluster = file, cluster
        #: The source of the table. None: it was there before.
        self.known = known
        #: The file's text before this command, and as this command left it last.
        self._before = self._written = before
        self._password = file.with_name(f"{cluster}.password")

    def write(self, known: DetectedEtcd) -> None:
        """
        Appends the table to the file.

        Raises CommandError with USAGE where a file can't be written, or where another program has changed it meanwhile.
        """
        from memberflow.local.files import write_atomically

        text = f"{self._before.rstrip()}\n\n" if self._before and self._before.strip() else ""
        if known.password and self._password.name in text:
            message = f"{self._password} is the password file of another cluster in {self.file}"
            raise CommandError(USAGE, message, "choose another name for this cluster, or rename that file, there too")
        try:
            if not self.file.parent.exists():
                self.file.parent.mkdir(parents=True)
                self.file.parent.chmod(0o755)  # a worker may run as another user
            if known.password:
                self._password.unlink(missing_ok=True)  # an old file would keep its rights
                write_atomically(self._password, known.password.encode(), 0o600)
            self._replace(f"{text}{known.table(self.cluster, self._password)}")
        except OSError as error:
            raise CommandError(
                USAGE, f"{self.file} can't be written: {error.strerror}", "run it as its owner"
            ) from None

    def take_back(self) -> None:
        """Leaves the file as it was."""
        self._replace(self._before or "")
        if self._before is None:
            self.file.unlink()
        if self.known and self.known.password:
            self._password.unlink()

    def _replace(self, text: str) -> None:
        from memberflow.local.files import write_atomically

        if _text_of(self.file) != self._written:
            message = f"{self.file} was changed by another program meanwhile"
            raise CommandError(USAGE, message, f"look at its table {self.cluster}, and run it again")
        write_atomically(self.file, text.encode(), 0o644)
        self._written = text


def _find_entry(cluster: str) -> Entry:
    """The cluster's table as it is, or as this machine's etcd clients suggest it. Raises CommandError with USAGE."""
    from memberflow.clusters import read_tables
    from memberflow.local.etcd_detection import API_SERVER, detect_etcd
    from memberflow.membership.names import check_name
    from memberflow.settings import clusters_file

    file = clusters_file().absolute()
    try:
        check_name(cluster)
    except ValueError as error:
        raise CommandError(USAGE, str(error)) from None
    try:
        before = _text_of(file)
        names = read_tables(before or "").names
    except ValueError as error:
        raise CommandError(USAGE, f"{file}: {error}", "correct it first") from None
    except OSError as error:
        raise CommandError(USAGE, f"{file} can't be read: {error.strerror}", "run it as its owner") from None
    if cluster in names:
        return Entry(file, cluster, before, None)
    known = detect_etcd()
    if known is None:
        missing = (
            f"nothing here says how to reach {cluster}: ETCDCTL_ENDPOINTS is not set, and there is no {API_SERVER}"
        )
        hint = f"set the variables with which etcdctl works, and run it again. Or write this into {file}:"
        raise CommandError(USAGE, missing, f"{hint}\n\n{_TEMPLATE.format(name=cluster)}")
    return Entry(file, cluster, before, known)


def _tell_unused(entry: Entry, error: CommandError) -> CommandError:
    """The error of a table that was there before. If its endpoints are dead, it names those that etcdctl has."""
    from memberflow.local.etcd_detection import detect_etcd
    from memberflow.membership.checks import endpoints_row

    if ClusterUnreachable.__name__ not in error.message:
        return error
    known = None
    with suppress(MemberflowError):
        known = detect_etcd()
    if known is None or all(url in error.message for url in known.endpoints):
        return error
    unused = f"so the endpoints of {known.source} were not used"
    message = f"{entry.cluster} is in {entry.file} already, {unused}. {error.message}"
    hint = f"if they lead to {entry.cluster}, write this into its table there: {endpoints_row(known.endpoints)}"
    return CommandError(error.code, message, hint)


def _text_of(file: Path) -> str | None:
    """The file's text, as a worker reads it. None: there is no such file."""
    return file.read_text("utf-8-sig") if file.exists() else None


async def _check(entry: Entry) -> int:
    """Has a worker look at the cluster, and prints its answer. A new table gets the endpoints of all live voters."""
    from memberflow.cli.doctor import check_clusters
    from memberflow.cli.session import with_worker
    from memberflow.cli.terminal import print_structured, spinner
    from memberflow.client.errors import DONE
    from memberflow.client.inspect import inspect
    from memberflow.membership.checks import live_endpoints

    name = entry.cluster
    client, settings = await with_worker()
    async with spinner(f"asking a worker about {name}"):
        if entry.known and entry.known.endpoints:
            found = (await inspect(client, settings, name)).status
            _check_endpoints(name, entry.known.endpoints, found)
            entry.write(entry.known.at(live_endpoints(found, entry.known.endpoints)))
        async for row in check_clusters(client, settings):
            if row.check == f"cluster {name}" and row.level == "fail":
                raise CommandError(row.code, row.verdict, row.hint)
        inspection = await inspect(client, settings, name)
    voters = [voter.name for voter in inspection.status.voters]
    if not print_structured(
        {"cluster": name, "file": str(entry.file), "new": entry.known is not None, "voters": voters}
    ):
        _tell(entry, inspection)
    return DONE


def _check_endpoints(name: str, given: tuple[str, ...], found: ClusterStatus) -> None:
    """Raises CommandError where only Temporal's record led to the cluster that was found: it may be another one."""
    from memberflow.client.errors import FAILED
    from memberflow.membership.checks import endpoints_for

    if endpoints_for(found, given, *found.members):
        return
    known = ",".join(url for voter in found.voters for url in voter.client_urls)
    message = f"nothing answers at {', '.join(given)}. The {name} that Temporal remembers is at {known}"
    raise CommandError(FAILED, message, "set ETCDCTL_ENDPOINTS to these URLs if you mean that one, or correct it")


def _tell(entry: Entry, inspection: Inspection) -> None:
    from memberflow.cli.status import problems, summary
    from memberflow.cli.terminal import print_stdout

    source = " already. To have it written anew, delete its table there"
    if entry.known:
        source = f", from {entry.known.source}"
    print_stdout(f"{entry.cluster} is in {entry.file}{source}.")
    print_stdout(summary(inspection.status))
    for problem in problems(inspection):
        print_stdout(problem, 2)
