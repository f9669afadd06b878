"""Timeouts and retry policies for each kind of activity."""

from __future__ import annotations

from datetime import timedelta

from temporalio import workflow
from temporalio.common import Priority, RetryPolicy

from memberflow.payloads.lock import MUTATION_TIMEOUT
from memberflow.payloads.queues import MUTATION_PRIORITY

_FOREVER = timedelta(days=3650)
_RETRY_FOREVER = RetryPolicy(
    initial_interval=timedelta(milliseconds=100), backoff_coefficient=1.4, maximum_interval=timedelta(seconds=5)
)

#: A status check is read-only, so Temporal retries it. Its requests have their own deadlines, which add up to less than
#: this timeout. The heartbeat detects a dead worker sooner.
STATUS_CHECK = workflow.ActivityConfig(
    start_to_close_timeout=timedelta(seconds=30), heartbeat_timeout=timedelta(seconds=5), retry_policy=_RETRY_FOREVER
)
#: A status check that only confirms what a mutation has already observed. The change continues if it fails.
OPTIONAL_STATUS_CHECK = workflow.ActivityConfig(**STATUS_CHECK, schedule_to_close_timeout=timedelta(seconds=10))
#: A polling activity, which runs for as long as its change allows.
WAIT = workflow.ActivityConfig(
    start_to_close_timeout=_FOREVER, heartbeat_timeout=timedelta(seconds=10), retry_policy=_RETRY_FOREVER
)
#: A mutation has a single attempt, because only `reconcile` may retry it. The timeout includes the status check that
#: follows the request.
MUTATION = workflow.ActivityConfig(
    start_to_close_timeout=timedelta(seconds=MUTATION_TIMEOUT + 20),
    heartbeat_timeout=timedelta(seconds=10),
    retry_policy=RetryPolicy(maximum_attempts=1),
    priority=Priority(priority_key=MUTATION_PRIORITY),
)
#: A wait for another workflow to close. It only talks to Temporal, so its cancellation need not be awaited.
WAIT_FOR_WORKFLOW = workflow.ActivityConfig(
    start_to_close_timeout=_FOREVER,
    heartbeat_timeout=timedelta(seconds=30),
    retry_policy=_RETRY_FOREVER,
    cancellation_type=workflow.ActivityCancellationType.TRY_CANCEL,
)
#: A read of the clusters file.
CONFIG_READ = workflow.ActivityConfig(
    start_to_close_timeout=timedelta(minutes=1), heartbeat_timeout=timedelta(seconds=10), retry_policy=_RETRY_FOREVER
)
#: A status check for an interactive command. It fails fast if there is no worker or the cluster is unreachable. A
#: new worker needs about 16 s if it is 400 ms from the members and one of them is frozen.
INSPECTION = workflow.ActivityConfig(
    start_to_close_timeout=timedelta(seconds=24),
    schedule_to_close_timeout=timedelta(seconds=26),
    schedule_to_start_timeout=timedelta(seconds=6),
    heartbeat_timeout=timedelta(seconds=5),
    retry_policy=RetryPolicy(maximum_attempts=2),
)
