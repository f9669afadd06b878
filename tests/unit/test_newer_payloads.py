"""
A client reads the payloads of a newer worker. Requests and files stay strict.

The payloads are discovered from the workflows' signatures, and their fields from their types.
"""

from __future__ import annotations

import inspect
from collections.abc import Iterator
from datetime import timedelta
from types import NoneType
from typing import Annotated, Any, get_args, get_origin, get_type_hints

import pytest
from pydantic import TypeAdapter, ValidationError
from temporalio import workflow

from memberflow.cli.run_change import format_outcome
from memberflow.client.errors import FAILED
from memberflow.client.outcomes import exit_code, parse_response
from memberflow.clusters import ClusterTable
from memberflow.membership.config.policy import Policy
from memberflow.membership.model.member_env import MemberEnv
from memberflow.membership.model.status import SyncProgress
from memberflow.payloads.compatibility import alternatives, choices, field_types, read_payload
from memberflow.payloads.inspection import Probe
from memberflow.payloads.outcomes import Outcome
from memberflow.payloads.requests import JoinRequest
from worker import WORKFLOWS

NEWER = "from-a-newer-version"
#: Values for the fields that have validators.
VALID = {
    "initial_cluster": "n=http://a:1",
    "initial_advertise_peer_urls": "http://a:1",
    "flags": ["--quota-backend-bytes=1"],
}
#: The string is valid both as a name and as a member ID.
SCALARS = {str: "a", int: 1, float: 1.0, bool: True, timedelta: "30s"}
#: The member env is handed to etcd, and any other state would make etcd bootstrap a new cluster.
STRICT_FIELD = "initial_cluster_state"


def payload_types() -> list[Any]:
    """Return the result types of all workflows and queries, and the type of a heartbeat."""
    types = {SyncProgress}
    for workflow_class in WORKFLOWS:
        definition = workflow._Definition.must_from_class(workflow_class)
        for function in (definition.run_fn, *(query.fn for query in definition.queries.values())):
            types.update(alternatives(get_type_hints(inspect.unwrap(function))["return"]))
    return sorted(types - {NoneType}, key=lambda payload_type: payload_type.__name__)


def example(annotation: Any) -> Any:
    """Return a JSON value of this type in which no field is null or empty."""
    annotation = alternatives(annotation)[0]
    arguments = get_args(annotation)
    if get_origin(annotation) is Annotated:
        return example(arguments[0])
    if types := field_types(annotation):
        return {name: VALID.get(name) or example(field_type) for name, field_type in types.items()}
    if get_origin(annotation) is dict:
        return {"key": example(arguments[1])}
    if get_origin(annotation) in (tuple, list):
        return [example(argument) for argument in arguments if argument is not ...]
    return choices(annotation)[0] if choices(annotation) else SCALARS[annotation]


def newer_versions(annotation: Any, path: tuple[Any, ...] = ()) -> Iterator[tuple[tuple[Any, ...], Any]]:
    """Yield each example with one unknown field or value, and the path of that field or value."""
    for option in alternatives(annotation):
        origin, arguments = get_origin(option), get_args(option)
        children: dict[Any, Any] = field_types(option)
        if children:
            yield (*path, NEWER), {**example(option), NEWER: 1}
        elif choices(option):
            yield path, NEWER
        elif origin is dict:
            children = {"key": arguments[1]}
        elif origin in (tuple, list):
            children = {index: argument for index, argument in enumerate(arguments) if argument is not ...}
        for key, child in children.items():
            for child_path, value in newer_versions(child, (*path, key)):
                parent = example(option)
                parent[key] = value
                yield child_path, parent


@pytest.mark.parametrize("payload_type", payload_types(), ids=lambda payload_type: payload_type.__name__)
def test_unknown_fields_are_ignored_and_unknown_values_are_read_as_unknown(payload_type):
    cases = [(path, data) for path, data in newer_versions(payload_type) if path[-1] != STRICT_FIELD]
    assert cases
    for path, data in cases:
        value = TypeAdapter(payload_type).dump_python(read_payload(payload_type, data), mode="json")
        for key in path[:-1]:
            value = value[key]
        if path[-1] == NEWER:
            assert NEWER not in value, path
        else:
            assert value[path[-1]] in ("unknown", None), path


@pytest.mark.parametrize("payload_type", payload_types(), ids=lambda payload_type: payload_type.__name__)
def test_known_fields_and_values_are_kept(payload_type):
    data = example(payload_type)
    assert read_payload(payload_type, data) == TypeAdapter(payload_type).validate_python(data)


def test_policy_is_tolerant_only_in_a_result():
    policy = {"min_voters": 5, NEWER: 1}
    assert read_payload(Probe, {"policy": policy}).policy == Policy(min_voters=5)
    with pytest.raises(ValidationError, match=NEWER):
        ClusterTable.model_validate({"endpoints": ["http://a:1"], "policy": policy})
    with pytest.raises(ValidationError, match=NEWER):
        JoinRequest.model_validate({"cluster": "prod", "name": "n", "peer_urls": ["http://a:1"], NEWER: 1})


@pytest.mark.parametrize("newer", [{"replace_dead_after": "5s"}, {"start_timeout": "2w"}, {"stall_timeout": None}])
def test_policy_value_that_only_a_newer_worker_accepts_is_read_as_the_default(newer):
    assert read_payload(Probe, {"policy": {"min_voters": 5, **newer}}).policy == Policy(min_voters=5)


def test_member_env_never_bootstraps_a_cluster():
    with pytest.raises(ValidationError, match=STRICT_FIELD):
        read_payload(MemberEnv, {**example(MemberEnv), STRICT_FIELD: "new"})


def test_unknown_outcome_is_not_a_success():
    fields = {"cluster": "prod", "member": "n", "workflow_id": "memberflow:prod:join:n", "run_id": "r"}
    outcome = parse_response(Outcome, {**fields, "outcome": NEWER})
    assert outcome.outcome == "unknown"
    assert exit_code(outcome) == FAILED
    assert "use the same version as the workers" in format_outcome(outcome)
