"""Edit one cluster's table in the clusters file for `memberflow setup`, leaving the rest of the file as it is."""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from os.path import realpath
from pathlib import Path
from typing import TYPE_CHECKING, Any

from memberflow.client.errors import USAGE, CommandError
from memberflow.membership.hex_ids import format_cluster_id_setting

if TYPE_CHECKING:
    from memberflow.local.etcd_detection import DetectedEtcd

# The array of an `endpoints` key in TOML. Its strings and comments may contain brackets.
_ENDPOINTS_ARRAY = re.compile(r"""endpoints["']?\s*=\s*(\[(?:"[^"]*"|'[^']*'|#[^\n]*\n|[\s,])*\])""")
# A string, a comment or a comma in that array.
_ARRAY_TOKEN = re.compile(r""""[^"]*"|'[^']*'|#[^\n]*|,""")
# A key that every entry has. The group is what precedes it: indentation, or the first parts of a dotted key.
_REQUIRED_KEY = re.compile(r"""([\w.'" \t-]*?)["']?(?:endpoints|discovery_srv)["']?\s*=""")


class ClusterEntry:
    """One cluster's table in the clusters file."""

    def __init__(self, file: Path, cluster: str, before: str | None, detected: DetectedEtcd | None) -> None:
        self.file = file
        self.cluster = cluster
        #: The detected settings from which the table is written. None if the table already existed.
        self.detected = detected
        #: The file's contents before this command. None if it did not exist.
        self._original = before
        #: The file's contents after this command's last write, or the original contents until then.
        self._written = before
        #: Where `write` stores the password, if the detected settings have one.
        self.password_file = file.with_name(f"{cluster}.password")
        #: Where an existing file of that name is kept until the new password has been verified.
        self.old_password_file = file.with_name(f"{cluster}.password.old")
        self._has_moved_old_password = False
        self._has_stored_password = False

    def original(self, key: str) -> Any:
        """Return the value that the table had for a key before this command, or None."""
        import tomllib

        return tomllib.loads(self._original or "").get("clusters", {}).get(self.cluster, {}).get(key)

    @property
    def original_endpoints(self) -> list[str]:
        """The endpoints that the file listed for the cluster before this command."""
        endpoints = self.original("endpoints")
        return endpoints if isinstance(endpoints, list) else []

    def write(self, detected: DetectedEtcd) -> None:
        """
        Append the table to the file's original contents.

        Raises CommandError with USAGE if a file cannot be written, or was modified by another process.
        """
        other_tables = (self._original or "").rstrip()
        prefix = f"{other_tables}\n\n" if other_tables else ""
        if detected.password and self._is_password_file_in_use():
            message = f"{self.password_file} is already used by another cluster in {self.file}"
            raise CommandError(USAGE, message, "choose another cluster name, or rename that file and update its entry")
        try:
            if not self.file.parent.exists():
                self.file.parent.mkdir(parents=True)
                self.file.parent.chmod(0o755)  # a worker may run as another user
            if detected.password and not self._has_stored_password:
                self._store_password(detected.password)
            self._replace(f"{prefix}{detected.to_toml(self.cluster, self.password_file)}")
        except OSError as error:
            raise CommandError(
                USAGE, f"cannot write {self.file}: {error.strerror}", "run the command as the file's owner"
            ) from None
        finally:
            if self._written == self._original:  # the table was not written
                self._restore_password()

    def _is_password_file_in_use(self) -> bool:
        """Return whether another table refers to `password_file`, even a table that is invalid at the moment."""
        import tomllib

        tables = tomllib.loads(self._original or "").get("clusters", {}).values()
        paths = [str(table.get("password_file", "")) for table in tables if isinstance(table, dict)]
        return any(realpath(self.file.parent / path) == realpath(self.password_file) for path in paths)

    def _store_password(self, password: str) -> None:
        from memberflow.local.files import write_atomically

        with suppress(FileNotFoundError):
            self.password_file.replace(self.old_password_file)
            self._has_moved_old_password = True
        write_atomically(self.password_file, password.encode(), 0o600)
        self._has_stored_password = True

    def _restore_password(self) -> None:
        if self._has_moved_old_password:
            self.old_password_file.replace(self.password_file)
        elif self._has_stored_password:
            self.password_file.unlink()

    def discard_old_password(self) -> None:
        """Delete the password file that `write` has moved aside, if any."""
        if self._has_moved_old_password:
            self.old_password_file.unlink()
            self._has_moved_old_password = False

    def set_endpoints(self, endpoints: tuple[str, ...]) -> None:
        """Rewrite the table's `endpoints`, and nothing else. Raises CommandError with USAGE."""
        edits = _endpoints_edits(self._written or "", lambda _: json.dumps(endpoints))
        self._set("endpoints", list(endpoints), edits)

    def add_endpoints(self, endpoints: tuple[str, ...]) -> None:
        """Append to the table's original `endpoints`, and keep their comments. Raises CommandError with USAGE."""
        edits = _endpoints_edits(self._written or "", lambda array: _extend_array(array, endpoints))
        self._set("endpoints", [*self.original_endpoints, *endpoints], edits)

    def add_cluster_id(self, cluster_id: str) -> None:
        """Insert `cluster_id` into the table, which must have none. Raises CommandError with USAGE."""
        self._set("cluster_id", cluster_id, _cluster_id_edits(self._written or "", cluster_id))

    def _set(self, key: str, value: object, edits: Iterable[str]) -> None:
        """Write the one of `edits` that sets the key. The others have matched in a comment or in another table."""
        import tomllib

        expected = tomllib.loads(self._written or "")
        expected["clusters"][self.cluster][key] = value
        problem = "its format is not recognized"
        for edited in edits:
            try:
                if tomllib.loads(edited) == expected:
                    self._replace(edited)
                    return
            except tomllib.TOMLDecodeError:
                continue
            except OSError as error:
                problem = str(error.strerror)
        hint = f"set this for {self.cluster}: `{key} = {json.dumps(value)}`"
        raise CommandError(USAGE, f"cannot update {self.file}: {problem}", hint)

    def restore(self) -> None:
        """Restore the original contents of the file, and of the password file."""
        self._replace(self._original or "")
        if self._original is None:
            self.file.unlink()
        self._restore_password()

    def _replace(self, text: str) -> None:
        from memberflow.local.files import write_atomically

        if read_if_exists(self.file) != self._written:
            message = f"{self.file} was modified by another process"
            raise CommandError(USAGE, message, f"check its entry for {self.cluster}, then run the command again")
        write_atomically(self.file, text.encode(), 0o644)
        self._written = text


def _endpoints_edits(text: str, edit: Callable[[str], str]) -> Iterator[str]:
    """Yield a copy of `text` for each array that may be the table's `endpoints`, with `edit` applied to that array."""
    for match in _ENDPOINTS_ARRAY.finditer(text):
        array_start, array_end = match.span(1)
        yield text[:array_start] + edit(match[1]) + text[array_end:]


def _extend_array(array: str, values: tuple[str, ...]) -> str:
    """Return the text of a TOML array of strings with `values` appended."""
    head = array.removesuffix("]").rstrip(" \t")
    tokens = [token for token in _ARRAY_TOKEN.finditer(head) if not token[0].startswith("#")]
    if tokens and tokens[-1][0] != ",":
        end = tokens[-1].end()
        head = f"{head[:end]},{head[end:]}"
    added = ", ".join(map(json.dumps, values))
    return f"{head}  {added},\n]" if head.endswith("\n") else f"{head} {added}]"


def _cluster_id_edits(text: str, cluster_id: str) -> Iterator[str]:
    """Yield copies of `text` in which `cluster_id` is inserted before a key that may belong to the table."""
    for match in _REQUIRED_KEY.finditer(text):
        key_prefix = match[1]
        setting = f"{key_prefix}{format_cluster_id_setting(cluster_id)}"
        for separator in ("\n", ","):  # an inline table separates its keys with commas
            yield text[: match.start()] + setting + separator + text[match.start() :]


def read_if_exists(file: Path) -> str | None:
    """Return the file's contents, decoded as a worker decodes them, or None if it does not exist."""
    return file.read_text("utf-8-sig") if file.exists() else None
