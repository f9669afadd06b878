"""Exit codes, JSON output, and error messages for invalid usage and configuration."""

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

# Seconds within which a missing dependency must be reported, including interpreter startup.
FAIL_FAST_TIMEOUT = 30


def test_version(harness):
    assert harness.run("--version").stdout == f"memberflow {version('memberflow')}\n"


@pytest.mark.parametrize(
    ("args", "message"),
    [
        (("join", "prod"), "Missing argument"),
        (("replace", "prod", "a", "n"), "Missing option"),
        (("join", "a b", "n", "--peer-url", "http://a:1"), "cluster: 'a b' is not a valid name"),
        (("join", "prod", "n", "--peer-url", "a:1"), "peer_urls[0]"),
        (("join", "prod", "n", "--peer-url", "http://a:1", "--until", "voted"), "until': 'voted' is not one of"),
        (("join", "prod", "n", "--peer-url", "http://a:1", "--timeout", "soon"), "not a duration"),
        (("join", "prod", "n", "--peer-url", "http://a:1", "--no-wait", "--env-file", "x"), "--no-wait"),
        (("join", "prod", "n", "--peer-url", "http://a:1", "--env-file", "/no/such/x"), "no such directory"),
        (("watch", "prod", "nobody"), "no change for nobody"),
        (("watch", "prod", "nobody", "--operation", "eat"), "unknown --operation 'eat'"),
        (("cancel", "prod", "--operation", "join"), "--operation requires a member name"),
        (("watch", "prod", "n", "--operation", "apply"), "--operation apply cannot be combined with a member name"),
        (("watch", "nowhere", "--operation", "apply"), "no apply found in cluster nowhere"),
        (("join", "prod", "n", "--peer-url", "http://a:1", "--env-file", "/proc/x"), "cannot write /proc/x"),
        (("join", "prod", "n", "--peer-url", "http://a:1", "--env-file", "/tmp"), "/tmp exists and is not a regular"),
        (("join", "prod", "n", "--peer-url", "http://a:1", "--env-file", "/dev/null"), "/dev/null exists and is not"),
        (("env", "prod", "n", "--operation", "remove"), "unknown --operation 'remove'"),
        (("changes", "a'b"), "not a valid name"),
        (("nonsense",), "No such command"),
    ],
)
def test_invalid_usage_exits_with_2(harness, args, message):
    """The message names the mistake. With --json, it is also printed on stdout."""
    commands = harness.command(*args), harness.command(*args, "--json")
    result, as_json = (command.wait() for command in commands)
    assert result.code == 2, result
    assert result.stdout == "", result
    assert message in " ".join(result.stderr.split())
    assert as_json.code == 2, as_json
    assert as_json.json["code"] == 2, as_json
    assert message in as_json.json["error"]


def test_unreachable_temporal_fails_fast(harness):
    env = {**clean_environment(), "TEMPORAL_ADDRESS": f"127.0.0.1:{free_port()}"}
    started_at = time.monotonic()
    result = harness.run("join", "prod", "n", "--peer-url", "http://a:1", "--json", env=env)
    assert result.code == 3, result
    assert result.json["code"] == 3, result
    assert "is unreachable" in result.json["error"]
    assert result.json["error"] in result.stderr
    assert time.monotonic() - started_at < FAIL_FAST_TIMEOUT


def test_missing_worker_fails_fast_and_starts_nothing(harness):
    env = {**harness.env, "MEMBERFLOW_TASK_QUEUE": "nobody-polls-this"}
    started_at = time.monotonic()
    result = harness.run("join", "prod", "n", "--peer-url", "http://a:1", "--json", env=env)
    assert result.code == 3, result
    assert result.json["code"] == 3, result
    assert "no worker is polling task queue 'nobody-polls-this'" in result.json["error"]
    assert time.monotonic() - started_at < FAIL_FAST_TIMEOUT
    assert harness.run("watch", "prod", "n").code == 2


@pytest.mark.parametrize(
    ("env", "message"),
    [
        ({"TEMPORAL_CONFIG_FILE": "/no/such/file"}, "TEMPORAL_CONFIG_FILE"),
        ({"TEMPORAL_PROFILE": "nobody"}, "invalid Temporal configuration"),
    ],
)
def test_invalid_temporal_configuration_exits_with_2(harness, env, message):
    """`doctor` reports it as a failed check. The SDK alone would silently ignore a missing file."""
    result = harness.run("status", "prod", env={**harness.env, **env})
    assert result.code == 2, result
    assert message in result.stderr, result
    result = harness.run("doctor", "--json", env={**harness.env, **env})
    assert result.code == 2, result
    [check] = result.json["checks"]
    assert check["check"] == "configuration"
    assert check["ok"] is False
    assert message in check["message"]


def test_temporal_client_certificate_without_key_exits_with_2(harness):
    result = harness.run("status", "prod", env={**harness.env, "TEMPORAL_TLS_CLIENT_CERT_DATA": "x"})
    assert result.code == 2, result
    assert "invalid Temporal configuration: " in result.stderr, result


@pytest.mark.timeout(900)
def test_exit_codes_are_stable_over_100_runs(harness):
    """The Temporal SDK can crash during interpreter shutdown, which must not affect the exit code or the output."""
    cluster = harness.cluster()
    new, other = cluster.new_member(), cluster.new_member()
    join = cluster.join(new)
    join.start_member()
    assert join.wait().code == 0
    cancelled = cluster.join(other)
    cancelled.member_env()
    harness.cancel(cluster.workflow_id(other))
    assert cancelled.wait().code == 1
    name, voter, other_url = cluster.name, cluster.members[1], ("--peer-url", "http://127.0.0.1:1")
    expected = {
        ("join", name, voter.name, "--peer-url", voter.peer_url): 0,
        ("watch", name, new.name): 0,
        ("env", name, new.name): 0,
        ("remove", name, new.name, "--dry-run"): 0,
        ("watch", name, other.name): 1,
        ("env", name, other.name): 1,
        ("watch", name, "never-heard-of"): 2,
        ("join", name, "etcd-1", "--peer-url", "nowhere"): 2,
        ("join", name, "etcd-1", *other_url): 5,
        ("join", name, "etcd-1", *other_url, "--dry-run"): 5,
    }
    with ThreadPoolExecutor(4) as pool:
        runs = pool.map(lambda args: harness.command(*args, "--json").wait(), [*expected] * 10)
        results = list(runs)
    assert len(results) == 100
    unexpected = [
        str(result) for result, code in zip(results, [*expected.values()] * 10, strict=True) if result.code != code
    ]
    assert unexpected == []
    assert all(isinstance(json.loads(result.stdout), dict) for result in results)


def test_doctor(harness):
    """It reports every check, and gives the cause for an unreachable cluster or an invalid clusters file."""
    cluster = harness.cluster()
    healthy = harness.run("doctor", "--json")
    checks = {check["check"]: check for check in healthy.json["checks"]}
    assert healthy.code == 0, healthy
    assert checks[f"cluster {cluster.name}"]["ok"], healthy
    assert "(not found on this host" in checks["configuration"]["message"]
    assert "(memberflow 0." in checks["workers"]["message"]
    for member in cluster.members:
        member.stop()
    unreachable = harness.run("doctor")
    assert unreachable.code == 1
    assert unreachable.stdout.startswith(f"Error: cluster {cluster.name}: ")
    assert "connection refused (ClusterUnreachable)" in unreachable.stdout
    harness.clusters_file.write_text("[clusters.x]\nendpoint = []\n")
    invalid = harness.run("doctor")
    assert invalid.code == 2
    assert "clusters.x.endpoint: unknown key" in invalid.stdout
    harness.write_clusters_file()


def test_worker_exits_on_invalid_clusters_file(harness, tmp_path):
    """The error names the file, the key and what was expected."""
    file = tmp_path / "clusters.toml"
    file.write_text('[clusters.prod]\nendpoints = ["https://10.0.0.1:2379"]\n')
    result = harness.run("worker", env={**harness.env, "MEMBERFLOW_CLUSTERS": str(file)})
    assert result.code == 2, result
    assert f"{file}: clusters.prod: ca is required with https endpoints" in result.stderr
    missing = harness.run("worker", env={**harness.env, "MEMBERFLOW_CLUSTERS": str(tmp_path / "none.toml")})
    assert missing.code == 2
    assert "none.toml: No such file" in missing.stderr
    assert "`memberflow setup CLUSTER`" in missing.stderr


def test_worker_checks_credentials_only_for_clusters_it_serves(harness, tmp_path):
    file = tmp_path / "clusters.toml"
    file.write_text(
        '[clusters.far]\nendpoints = ["https://10.0.0.1:2379"]\nca = "missing.crt"\ntask_queue = "far-away"\n'
    )
    worker = WorkerProcess(tmp_path, harness.server.address, file)
    worker.start()
    eventually(lambda: "worker started" in worker.log_text(), "the worker to start")
    worker.stop()
    assert "missing.crt" not in worker.log_text()
    served = WorkerProcess(tmp_path, harness.server.address, file, None, "--serve", "far-away")
    served.start()
    message = f"clusters.far.ca: cannot read {tmp_path}/missing.crt"
    eventually(lambda: message in served.log_text(), "the worker to name the file")
    served.stop()


def test_worker_script_accepts_the_same_options(harness, tmp_path):
    """`python worker.py` takes the options of `memberflow worker`, and rejects unknown ones."""
    env = {**harness.env, "MEMBERFLOW_CLUSTERS": str(tmp_path / "none.toml")}

    def worker(*args):
        command = [sys.executable, worker_module.__file__, *args]
        return subprocess.run(command, env=env, capture_output=True, text=True, timeout=60, check=False)

    served = worker("--serve", "other", "--serve", "far-away")
    assert served.returncode == 2, served
    assert "none.toml: No such file" in served.stderr, served
    assert "--serve QUEUE" in worker("--help").stdout
    assert worker("--sreve", "far-away").returncode == 2


async def test_activities_run_on_the_clusters_task_queue(harness, temporal, tmp_path):
    """Workflows run on one task queue, and all of the cluster's activities on another."""
    cluster = harness.cluster()
    queue = f"site-{free_port()}"
    file = tmp_path / "clusters.toml"
    file.write_text(f'[clusters.site]\nendpoints = {json.dumps(cluster.endpoints())}\ntask_queue = "{queue}"\n')
    workflow_queue = f"flow-{free_port()}"
    env = {"MEMBERFLOW_TASK_QUEUE": workflow_queue}
    central = WorkerProcess(tmp_path, harness.server.address, file, env)
    site = WorkerProcess(tmp_path, harness.server.address, file, env, "--serve", queue)
    central.start()
    site.start()
    new = cluster.new_member()
    handle = await temporal.start_workflow(
        "JoinMember",
        {"cluster": "site", "name": new.name, "peer_urls": [new.peer_url]},
        id=f"memberflow:site:join:{new.name}",
        task_queue=workflow_queue,
    )
    new.start((await wait_for_member_env(handle)).env())
    result = await handle.result()
    assert result["outcome"] == "promoted"
    queues = {}
    async for event in handle.fetch_history_events():
        if event.HasField("activity_task_scheduled_event_attributes"):
            scheduled = event.activity_task_scheduled_event_attributes
            queues[scheduled.activity_type.name] = scheduled.task_queue.name
    assert {"run_preflight", "add_learner", "wait_for_sync", "promote_learner"} <= set(queues)
    assert set(queues.values()) == {queue}
    central.stop()
    site.stop()


def test_worker_logs_are_json_with_context(harness):
    """Each line identifies the workflow, run, activity, attempt, cluster and member."""
    cluster = harness.cluster()
    new = cluster.new_member()
    join = cluster.join(new)
    join.start_member()
    outcome = join.wait().json
    lines = [json.loads(line) for line in harness.worker.log_text().splitlines() if outcome["workflow_id"] in line]
    mutations = [line for line in lines if line["event"].startswith("request sent")]
    sent = next(line for line in mutations if line["activity"] == "promote_learner")
    expected = {
        "workflow_id": outcome["workflow_id"],
        "run_id": outcome["run_id"],
        "attempt": 1,
        "cluster": cluster.name,
        "member": new.name,
        "level": "info",
    }
    assert expected == {key: sent[key] for key in expected}
    stages = [line["stage"] for line in lines if line["event"] == "stage"]
    assert stages == ["lock", "add", "sync", "promote", "verify-promotion", "ended"]
