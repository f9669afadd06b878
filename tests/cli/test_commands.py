"""The command line: exit codes, JSON, and what is said when something is missing."""

from __future__ import annotations

import json
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from importlib.metadata import version

import pytest

import worker as worker_module
from memberflow.local.processes import clean_environment, free_port
from support.fake_etcd.scenarios import wait_for_member_env
from support.harness.core import eventually
from support.harness.worker_process import WorkerProcess

# Seconds within which something missing must be said, Python's start included.
SOON = 30


def test_version(harness):
    """That of the package."""
    assert harness.run("--version").stdout == f"memberflow {version('memberflow')}\n"


@pytest.mark.parametrize(
    ("args", "told"),
    [
        (("join", "prod"), "Missing argument"),
        (("replace", "prod", "a", "n"), "Missing option"),
        (("join", "a b", "n", "--peer-url", "http://a:1"), "cluster: 'a b' is not a valid name"),
        (("join", "prod", "n", "--peer-url", "a:1"), "peer_urls[0]"),
        (("join", "prod", "n", "--peer-url", "http://a:1", "--until", "voted"), "until': 'voted' is not one of"),
        (("join", "prod", "n", "--peer-url", "http://a:1", "--timeout", "soon"), "not a duration"),
        (("join", "prod", "n", "--peer-url", "http://a:1", "--no-wait", "--env-file", "x"), "--no-wait"),
        (("join", "prod", "n", "--peer-url", "http://a:1", "--env-file", "/no/such/x"), "no such directory"),
        (("watch", "prod", "nobody"), "no change of nobody"),
        (("watch", "prod", "nobody", "--operation", "eat"), "--operation: 'eat'"),
        (("cancel", "prod", "--operation", "join"), "--operation chooses among the changes of one member"),
        (("join", "prod", "n", "--peer-url", "http://a:1", "--env-file", "/proc/x"), "/proc/x can't be written"),
        (("join", "prod", "n", "--peer-url", "http://a:1", "--env-file", "/tmp"), "/tmp is there, and is no file"),
        (("join", "prod", "n", "--peer-url", "http://a:1", "--env-file", "/dev/null"), "/dev/null is there, and is no"),
        (("env", "prod", "n", "--operation", "remove"), "--operation: 'remove'"),
        (("changes", "a'b"), "not a valid name"),
        (("nonsense",), "No such command"),
    ],
)
def test_bad_usage(harness, args, told):
    """Exit 2, and the message names what is wrong; with --json on stdout too."""
    commands = harness.command(*args), harness.command(*args, "--json")
    end, as_json = (command.wait() for command in commands)
    assert (end.code, end.stdout) == (2, ""), end
    assert told in " ".join(end.stderr.split())
    assert (as_json.code, as_json.json["code"]) == (2, 2), as_json
    assert told in as_json.json["error"]


def test_no_temporal(harness):
    """Said within seconds, with exit 3."""
    lab_env = {**clean_environment(), "TEMPORAL_ADDRESS": f"127.0.0.1:{free_port()}"}
    started = time.monotonic()
    end = harness.run("join", "prod", "n", "--peer-url", "http://a:1", "--json", env=lab_env)
    assert (end.code, end.json["code"]) == (3, 3), end
    assert "is out of reach" in end.json["error"]
    assert end.json["error"] in end.stderr
    assert time.monotonic() - started < SOON


def test_no_worker(harness):
    """Said within seconds, with exit 3, and nothing is started."""
    env = {**harness.env, "MEMBERFLOW_TASK_QUEUE": "nobody-polls-this"}
    started = time.monotonic()
    end = harness.run("join", "prod", "n", "--peer-url", "http://a:1", "--json", env=env)
    assert (end.code, end.json["code"]) == (3, 3), end
    assert "no worker polls the task queue 'nobody-polls-this'" in end.json["error"]
    assert time.monotonic() - started < SOON
    assert harness.run("watch", "prod", "n").code == 2


@pytest.mark.parametrize(
    ("env", "told"),
    [
        ({"TEMPORAL_CONFIG_FILE": "/no/such/file"}, "TEMPORAL_CONFIG_FILE"),
        ({"TEMPORAL_PROFILE": "nobody"}, "Temporal's configuration"),
    ],
)
def test_a_wrong_configuration_of_temporal(harness, env, told):
    """Exit 2, in `doctor` as a row; the SDK alone would have ignored a missing file in silence."""
    end = harness.run("status", "prod", env={**harness.env, **env})
    assert (end.code, told in end.stderr) == (2, True), end
    end = harness.run("doctor", "--json", env={**harness.env, **env})
    assert end.code == 2, end
    [row] = end.json["checks"]
    assert (row["check"], row["ok"], told in row["verdict"]) == ("configuration", False, True)


def test_a_client_certificate_of_temporal_without_its_key(harness):
    end = harness.run("status", "prod", env={**harness.env, "TEMPORAL_TLS_CLIENT_CERT_DATA": "x"})
    assert (end.code, "Temporal's configuration: " in end.stderr) == (2, True), end


@pytest.mark.timeout(900)
def test_exit_codes_survive_a_hundred_runs(harness):
    """A process that used Temporal's SDK may crash when the interpreter shuts down; ours keep code and answer."""
    cluster = harness.cluster()
    new, other = cluster.new_member(), cluster.new_member()
    join = cluster.join(new)
    join.start_member()
    assert join.wait().code == 0
    cancelled = cluster.join(other)
    cancelled.member_env()
    harness.cancel(cluster.workflow_id(other))
    assert cancelled.wait().code == 1
    name, voter, strange = cluster.name, cluster.members[1], ("--peer-url", "http://127.0.0.1:1")
    expected = {
        ("join", name, voter.name, "--peer-url", voter.peer_url): 0,
        ("watch", name, new.name): 0,
        ("env", name, new.name): 0,
        ("remove", name, new.name, "--dry-run"): 0,
        ("watch", name, other.name): 1,
        ("env", name, other.name): 1,
        ("watch", name, "never-heard-of"): 2,
        ("join", name, "etcd-1", "--peer-url", "nowhere"): 2,
        ("join", name, "etcd-1", *strange): 5,
        ("join", name, "etcd-1", *strange, "--dry-run"): 5,
    }
    with ThreadPoolExecutor(4) as pool:
        runs = pool.map(lambda args: harness.command(*args, "--json").wait(), [*expected] * 10)
        ends = list(runs)
    assert len(ends) == 100
    wrong = [str(end) for end, code in zip(ends, [*expected.values()] * 10, strict=True) if end.code != code]
    assert wrong == []
    assert all(isinstance(json.loads(end.stdout), dict) for end in ends)


def test_doctor(harness):
    """Every part with a verdict; a cluster that is down with its reason."""
    cluster = harness.cluster()
    good = harness.run("doctor", "--json")
    checks = {row["check"]: row for row in good.json["checks"]}
    assert good.code == 0, good
    assert checks[f"cluster {cluster.name}"]["ok"], good
    assert "(not found on this host" in checks["configuration"]["verdict"]
    assert "(memberflow 0." in checks["workers"]["verdict"]
    for member in cluster.members:
        member.stop()
    bad = harness.run("doctor")
    assert bad.code == 1
    assert bad.stdout.startswith(f"cluster {cluster.name}: ")
    assert "connection refused (ClusterUnreachable)" in bad.stdout
    harness.clusters_file.write_text("[clusters.x]\nendpoint = []\n")
    wrong = harness.run("doctor")
    assert wrong.code == 2
    assert "clusters.x.endpoint: unknown key" in wrong.stdout
    harness.write_clusters_file()


def test_a_clusters_file_that_is_wrong_at_start(harness, tmp_path):
    """The worker leaves with exit 2 and names file, key and what was expected."""
    file = tmp_path / "clusters.toml"
    file.write_text('[clusters.prod]\nendpoints = ["https://10.0.0.1:2379"]\n')
    end = harness.run("worker", env={**harness.env, "MEMBERFLOW_CLUSTERS": str(file)})
    assert end.code == 2, end
    assert f"{file}: clusters.prod: ca goes with https endpoints" in end.stderr
    gone = harness.run("worker", env={**harness.env, "MEMBERFLOW_CLUSTERS": str(tmp_path / "none.toml")})
    assert gone.code == 2
    assert "none.toml: No such file" in gone.stderr


def test_a_worker_of_another_site_needs_no_certificates_of_ours(harness, tmp_path):
    """Files are checked only for clusters whose activities it runs."""
    file = tmp_path / "clusters.toml"
    file.write_text(
        '[clusters.far]\nendpoints = ["https://10.0.0.1:2379"]\nca = "missing.crt"\ntask_queue = "far-away"\n'
    )
    worker = WorkerProcess(tmp_path, harness.server.address, file)
    worker.start()
    eventually(lambda: "worker started" in worker.log_text(), "the worker to run")
    worker.stop()
    assert "missing.crt" not in worker.log_text()
    served = WorkerProcess(tmp_path, harness.server.address, file, None, "--serve", "far-away")
    served.start()
    told = f"clusters.far.ca: cannot read {tmp_path}/missing.crt"
    eventually(lambda: told in served.log_text(), "the worker to name the file")
    served.stop()


def test_the_worker_without_the_command_line(harness, tmp_path):
    """`python worker.py` takes what `memberflow worker` takes, and nothing else in silence."""
    env = {**harness.env, "MEMBERFLOW_CLUSTERS": str(tmp_path / "none.toml")}

    def worker(*args):
        command = [sys.executable, worker_module.__file__, *args]
        return subprocess.run(command, env=env, capture_output=True, text=True, timeout=60, check=False)

    served = worker("--serve", "other", "--serve", "far-away")
    assert (served.returncode, "none.toml: No such file" in served.stderr) == (2, True), served
    assert "--serve QUEUE" in worker("--help").stdout
    assert worker("--sreve", "far-away").returncode == 2


async def test_activities_run_at_the_clusters_site(harness, temporal, tmp_path):
    """Workflows on one queue, the cluster's activities on another; nothing else is served there."""
    cluster = harness.cluster()
    queue = f"site-{free_port()}"
    file = tmp_path / "clusters.toml"
    file.write_text(f'[clusters.site]\nendpoints = {json.dumps(cluster.endpoints())}\ntask_queue = "{queue}"\n')
    own = f"flow-{free_port()}"
    env = {"MEMBERFLOW_TASK_QUEUE": own}
    central = WorkerProcess(tmp_path, harness.server.address, file, env)
    site = WorkerProcess(tmp_path, harness.server.address, file, env, "--serve", queue)
    central.start()
    site.start()
    new = cluster.new_member()
    handle = await temporal.start_workflow(
        "JoinMember",
        {"cluster": "site", "name": new.name, "peer_urls": [new.peer_url]},
        id=f"memberflow:site:join:{new.name}",
        task_queue=own,
    )
    new.start((await wait_for_member_env(handle)).env())
    end = await handle.result()
    assert end["outcome"] == "promoted"
    queues = {}
    async for event in handle.fetch_history_events():
        if event.HasField("activity_task_scheduled_event_attributes"):
            scheduled = event.activity_task_scheduled_event_attributes
            queues[scheduled.activity_type.name] = scheduled.task_queue.name
    assert {"run_preflight", "add_learner", "wait_for_sync", "promote_learner"} <= set(queues)
    assert set(queues.values()) == {queue}
    central.stop()
    site.stop()


def test_worker_logs_are_json_with_what_they_belong_to(harness):
    """Workflow, run, activity, attempt, cluster and member; on stderr, a line each."""
    cluster = harness.cluster()
    new = cluster.new_member()
    join = cluster.join(new)
    join.start_member()
    answer = join.wait().json
    lines = [json.loads(line) for line in harness.worker.log_text().splitlines() if answer["workflow_id"] in line]
    acts = [line for line in lines if line["event"].startswith("sent once")]
    sent = next(line for line in acts if line["activity"] == "promote_learner")
    expected = {
        "workflow_id": answer["workflow_id"],
        "run_id": answer["run_id"],
        "attempt": 1,
        "cluster": cluster.name,
        "member": new.name,
        "level": "info",
    }
    assert expected == {key: sent[key] for key in expected}
    stages = [line["stage"] for line in lines if line["event"] == "stage"]
    assert stages == ["lock", "add", "sync", "promote", "verify-promotion", "ended"]
