"""The default task queue, task priorities, and fairness between clusters."""

from __future__ import annotations

#: The task queue for workflows, unless MEMBERFLOW_TASK_QUEUE overrides it.
TASK_QUEUE = "memberflow"

# Temporal priority keys: 1 is the highest, and the default is 3. Servers without priority support ignore them.
# Source: https://docs.temporal.io/develop/task-queue-priority-fairness
#: For the cluster lock and mutations, so that a change in progress never queues behind changes that are just starting.
MUTATION_PRIORITY = 1
#: For read-only commands such as `memberflow status`, where a user is waiting for the output.
INSPECTION_PRIORITY = 2

# Temporal's limit on the length of a fairness key.
_MAX_FAIRNESS_KEY_BYTES = 64


def fairness_key(cluster: str) -> str:
    """
    Return the fairness key for a cluster's change and lock workflows. Their activities inherit it.

    A server with `matching.enableFairness` dispatches tasks round-robin across keys, so a burst of changes in one
    cluster does not delay the others. Other servers ignore the key.
    Source: https://docs.temporal.io/develop/task-queue-priority-fairness
    """
    return cluster.encode()[:_MAX_FAIRNESS_KEY_BYTES].decode(errors="ignore")
