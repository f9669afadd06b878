"""The limits of each kind of activity."""

from __future__ import annotations

from datetime import timedelta

from temporalio import workflow
from temporalio.common import Priority, RetryPolicy

from memberflow.messages.lock import MUTATION_DEADLINE
from memberflow.messages.queues import URGENT

_FOREVER = timedelta(days=3650)
_PATIENT = RetryPolicy(
    initial_interval=timedelta(milliseconds=100), backoff_coefficient=1.4, maximum_interval=timedelta(seconds=5)
)

# A look has a deadline per endpoint and call. These add up to less. A worker that dies in it is noticed sooner.
STATUS_CHECK = workflow.ActivityConfig(
    start_to_close_timeout=timedelta(seconds=20), heartbeat_timeout=timedelta(seconds=5), retry_policy=_PATIENT
)
# A wait lasts as long as its change allows. Its worker's death is noticed by its heartbeat.
WAIT = workflow.ActivityConfig(
    start_to_close_timeout=_FOREVER, heartbeat_timeout=timedelta(seconds=10), retry_policy=_PATIENT
)
# One attempt: the only retry of an act is another round of `settle`. A look follows the call.
MUTATION = workflow.ActivityConfig(
    start_to_close_timeout=timedelta(seconds=MUTATION_DEADLINE + 20),
    heartbeat_timeout=timedelta(seconds=10),
    retry_policy=RetryPolicy(maximum_attempts=1),
    priority=Priority(priority_key=URGENT),
)
# The wait for another workflow to close. It only asks Temporal, so its cancel has not to be waited for.
WATCH = workflow.ActivityConfig(
    start_to_close_timeout=_FOREVER,
    heartbeat_timeout=timedelta(seconds=30),
    retry_policy=_PATIENT,
    cancellation_type=workflow.ActivityCancellationType.TRY_CANCEL,
)
# Short questions to Temporal and to the clusters file.
CONFIG_READ = workflow.ActivityConfig(
    start_to_close_timeout=timedelta(minutes=1), heartbeat_timeout=timedelta(seconds=10), retry_policy=_PATIENT
)
# A look for a person who waits for the answer: no worker at the site, or no cluster, is an answer too.
INSPECTION = workflow.ActivityConfig(
    start_to_close_timeout=timedelta(seconds=10),
    schedule_to_close_timeout=timedelta(seconds=12),
    schedule_to_start_timeout=timedelta(seconds=6),
    heartbeat_timeout=timedelta(seconds=5),
    retry_policy=RetryPolicy(maximum_attempts=2),
)
# The same for a dry run: it may take a second look, three seconds later.
PLAN = workflow.ActivityConfig(
    **{
        **INSPECTION,
        "start_to_close_timeout": timedelta(seconds=16),
        "schedule_to_close_timeout": timedelta(seconds=18),
    }
)
