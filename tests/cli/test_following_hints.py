"""The commands that hints suggest are run as printed."""

from __future__ import annotations

import re
import shlex

from support.env_files import read_env_file
from support.harness.core import eventually


def suggested(result, command):
    """Return the arguments of the last suggested command of this kind."""
    *_, line = re.findall(rf"memberflow ({command} [^`\n]+)", result.stdout + result.stderr)
    return shlex.split(line)


def test_mistakes_on_the_way_to_a_replacement(harness, tmp_path):
    cluster, file = harness.cluster(fresh=True), tmp_path / "join.env"
    old, new = cluster.members[2], cluster.new_member("etcd-5")
    old_id = cluster.id_of(old)
    old.kill()
    options = ["--peer-url", new.peer_url, "--until", "added", "--env-file", str(file)]

    waiting = harness.command("join", cluster.name, "etcd-5", *options)
    eventually(lambda: "replace it instead" in waiting.stderr_so_far(), "the hint to replace")
    waiting.interrupt()
    join = waiting.wait()
    assert suggested(join, "replace") == ["replace", cluster.name, old_id, "etcd-5", *options], join
    assert suggested(join, "cancel") == ["cancel", cluster.name, "etcd-5"], join
    for name in ((), ("etcd5",)):
        cancel = harness.run("cancel", cluster.name, *name, "--requested-by", "ann")
        assert suggested(cancel, "cancel") == ["cancel", cluster.name, "etcd-5", "--requested-by", "ann"], cancel
    assert harness.run(*suggested(cancel, "cancel")).code == 0

    same_name = harness.run("replace", cluster.name, "etcd-3", "etcd-3", *options)
    assert suggested(same_name, "replace") == ["replace", cluster.name, old_id, "etcd-3", *options], same_name
    typo = harness.run("replace", cluster.name, "etcd3", "etcd-5", *options)
    assert typo.code == 5, typo
    assert "--ignore-missing" not in typo.stderr, typo
    assert harness.run(*suggested(typo, "replace")).code == 0
    new.start(read_env_file(file))
    assert "Replaced etcd-3 with etcd-5" in harness.run("watch", cluster.name, "etcd-5").stdout

    rerun = harness.run(*suggested(typo, "replace"))
    assert rerun.code == 0, rerun
    assert "etcd-3 was already replaced with etcd-5" in rerun.stdout, rerun
    unknown = harness.run("replace", cluster.name, "etcd-8", "etcd-5", *options, "--ignore-missing")
    assert unknown.code == 0, unknown
    assert unknown.stdout.startswith("Nothing to remove: etcd-8 is not"), unknown


def test_client_port_as_peer_port_leads_to_cancel(harness):
    cluster = harness.cluster()
    new = cluster.new_member()
    join, cancel = ("join", cluster.name, new.name, "--peer-url"), ["cancel", cluster.name, new.name]
    waiting = harness.command(*join, "http://127.0.0.1:2379")
    eventually(lambda: "to start" in waiting.stderr_so_far(), "the wait for the new member")
    waiting.interrupt()
    warning = " ".join(waiting.wait().stderr.partition("Warning: ")[2].partition("[1/4]")[0].split())
    assert "client port" in warning, warning
    assert f"memberflow {' '.join(cancel)}" in warning, warning

    added = harness.run(*join, "http://127.0.0.1:2379", "--until", "added")
    assert added.stdout.index("memberflow cancel") < added.stdout.index("start etcd"), added
    assert suggested(added, "cancel") == cancel
    assert harness.run(*cancel).code == 0
    corrected = harness.run(*join, new.peer_url, "--until", "added")
    assert corrected.code == 0, corrected
    assert "memberflow cancel" not in corrected.stdout + corrected.stderr, corrected
