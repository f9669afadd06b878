"""What is shown of many changes at once: status and changes; and what is said of a held one."""

from __future__ import annotations

from support.harness.core import eventually


def rows_of(answer):
    """Turn, operation and stage, by member."""
    return {c["member"]: (c["lock"], c["operation"], c["stage"]) for c in answer["changes"]}


def test_status(harness):
    """As JSON, and as a table for a person."""
    cluster = harness.cluster()
    seen = harness.run("status", cluster.name, "--json").json
    assert 3 == len(seen["status"]["members"]) == len(seen["status"]["statuses"])
    assert sorted(m["role"] for m in seen["status"]["members"]) == ["leader", "voter", "voter"]
    assert all(isinstance(m["lag"], int) for m in seen["status"]["members"])
    assert seen["changes"] == []
    table = harness.run("status", cluster.name).stdout.splitlines()
    version = seen["status"]["statuses"].popitem()[1]["version"]
    assert table[0] == f"{cluster.name}: 3 voters, etcd {version}. One may die."
    assert [line.split()[0] for line in table[2:6]] == ["MEMBER", "etcd-1", "etcd-2", "etcd-3"]
    assert all(member["id"] in "\n".join(table) for member in seen["status"]["members"])
    wide = harness.run("status", cluster.name, "-o", "wide").stdout
    assert all(member["peer_urls"][0] in wide for member in seen["status"]["members"])
    assert harness.run("status", cluster.name, "-o", "name").stdout.split() == ["etcd-1", "etcd-2", "etcd-3"]
    assert harness.run("status", "nowhere").code == 2


def test_status_tells_of_every_change(harness):
    """The holder, and who waits behind it: stage, reason, what it waits for."""
    cluster = harness.cluster()
    first, second, third = _in_line(cluster)
    seen = eventually(lambda: _status(harness, cluster, 3), "status to show three changes")
    assert rows_of(seen) == {
        first.new.name: ("holder", "join", "sync"),
        second.new.name: ("waiting", "join", "lock"),
        third.new.name: ("waiting", "join", "lock"),
    }
    learner = next(m for m in seen["status"]["members"] if m["role"] == "learner")
    assert learner["lag"] is None
    table = harness.run("status", cluster.name).stdout
    for words in (
        f"Running: {first.new.name} joins {cluster.name}: 2/4 starts",
        f"Waiting: {second.new.name} joins {cluster.name}: waits for its turn: behind",
        f"Waiting: {third.new.name} joins {cluster.name}: waits for its turn: behind",
    ):
        assert words in table, table


def _in_line(cluster):
    """Three joins, one after the other."""
    joins = []
    for _ in range(3):
        joins.append(cluster.join(cluster.new_member()))
        workflow_id = cluster.workflow_id(joins[-1].new)
        if len(joins) == 1:
            joins[0].member_env()
            eventually(
                lambda i=workflow_id: "has not started" in cluster.harness.waiting_for(i), "the wait for the member"
            )
        else:
            eventually(lambda i=workflow_id: "its turn behind" in cluster.harness.waiting_for(i), "it to wait in line")
    return joins


def _status(harness, cluster, count):
    seen = harness.run("status", cluster.name, "--json").json
    return seen if len(seen["changes"]) == count else None


async def test_a_join_that_goes_on(harness, temporal):
    """Exit 4 when the wait ends; cancelled, it is told who cancelled it."""
    cluster = harness.cluster(fresh=True)
    join = cluster.join(cluster.new_member(), "--timeout", "10s")
    name = join.new.name
    end = join.wait()
    assert (end.code, end.json["outcome"]) == (4, "added"), end
    [row] = harness.run("changes", cluster.name, "--limit", "1", "--json").json["changes"]
    assert row["outcome"] == "running", row
    await temporal.get_workflow_handle(cluster.workflow_id(join.new)).cancel(reason="rack 7 moves")
    watched = harness.run("watch", cluster.name, name, "--json")
    assert (watched.code, watched.json["reason"]) == (1, "rack 7 moves"), watched
    row = eventually(lambda: _cancelled(harness, cluster), "the cancel to be visible")
    assert row["reason"] == "rack 7 moves"
    late = harness.run("cancel", cluster.name, name, "--json")
    assert (late.code, late.json["code"]) == (1, 1), late
    assert "has ended" in late.json["error"]


def _cancelled(harness, cluster):
    [row] = harness.run("changes", cluster.name, "--limit", "1", "--json").json["changes"]
    return row if row["outcome"] == "cancelled" else None


# ---- the handover ----


def test_a_handover_that_can_not_be_written_any_more(harness, tmp_path):
    """Exit 1: it says that the change goes on, and how to get the values."""
    cluster = harness.cluster()
    first = cluster.join(cluster.new_member())
    first.member_env()
    new, folder = cluster.new_member(), tmp_path / "etcd"
    folder.mkdir()
    args = ("--peer-url", new.peer_url, "--env-file", str(folder / "join.env"), "--json")
    command = harness.command("join", cluster.name, new.name, *args)
    eventually(lambda: "its turn behind" in harness.waiting_for(cluster.workflow_id(new)), "the second join to wait")
    folder.rmdir()
    harness.cancel(cluster.workflow_id(first.new))
    end = command.wait()
    assert (end.code, "can't be written" in end.json["error"]) == (1, True), end
    assert f"memberflow env {cluster.name} {new.name}" in end.json["hint"]
    assert "Traceback" not in end.stderr
    assert harness.run("env", cluster.name, new.name, "--json").json["ETCD_NAME"] == new.name


def test_a_join_and_a_replace_of_one_name(harness):
    """--operation decides whose handover is meant."""
    cluster = harness.cluster()
    new = cluster.new_member()
    cluster.join(new).member_env()
    harness.cancel(cluster.workflow_id(new))
    assert harness.run("watch", cluster.name, new.name).code == 1
    replace = cluster.replace("etcd-3", new)
    replace.env_file.unlink()
    values = replace.member_env()
    for args in ((), ("--operation", "replace")):
        assert harness.run("env", cluster.name, new.name, "--json", *args).json == values
    dead = harness.run("env", cluster.name, new.name, "--json", "--operation", "join")
    assert (dead.code, "did not succeed" in dead.json["error"]) == (1, True), dead
