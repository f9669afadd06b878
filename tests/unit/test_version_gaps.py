"""Members that are more than one minor version apart. Starting a member on etcd 3.5 crashes those on 3.7."""

from __future__ import annotations

from dataclasses import replace

import pytest
from status_builders import NEW_ID, cluster, context, learner, voter

from memberflow.membership.model.status import ClusterStatus
from memberflow.membership.model.verdicts import Ready, Refuse, Wait, warnings
from memberflow.membership.reasons.codes import Code
from memberflow.membership.reasons.documentation import Section
from memberflow.membership.reasons.failures import Failure
from memberflow.membership.reasons.reason import Reason
from memberflow.membership.rules.cluster import check_cluster
from memberflow.membership.steps import PROMOTE, REMOVE

ONLY_ON_3_6 = "while the cluster has both, start or restart a member only on 3.6"
CHOOSE_A_VERSION = f"choose its version as described in {Section.VERSION_GAP}, and join it again"


def running(*versions: str, new: str = "") -> ClusterStatus:
    """Return a healthy cluster whose voters run `versions`, with a learner that runs `new`, if given."""
    status = cluster(len(versions), learner()) if new else cluster(len(versions))
    by_id = {NEW_ID: new, **{str(number): version for number, version in enumerate(versions, 1)}}
    return replace(status, statuses={i: replace(s, version=by_id[i]) for i, s in status.statuses.items()})


def warning(status: ClusterStatus, code: Code) -> Reason:
    [found] = [reason for reason in warnings(check_cluster(status, "prod")) if reason.code == code]
    return found


@pytest.mark.parametrize(
    ("voters", "new", "oldest", "hint"),
    [
        (("3.5.35",), "3.7.3", "3.5.35", "join it again with etcd 3.5"),
        (("3.5.35", "3.5.33"), "3.7.0-rc.1", "3.5.33", "join it again with etcd 3.5"),
        (("3.7.3", "3.5.35", "3.7.3"), "3.7.3", "3.5.35", CHOOSE_A_VERSION),
        (("3.5.35", "3.6.16", "3.6.16"), "3.7.3", "3.5.35", CHOOSE_A_VERSION),
        (("3.5.35", "3.5.35", "3.5.35"), "3.8.0", "3.5.35", "join it again with etcd 3.5"),
        (("3.6.16", "3.6.16", "3.6.16"), "3.8.0", "3.6.16", "join it again with etcd 3.6"),
        (("3.10.0", "3.9.0", "3.10.0"), "3.11.0", "3.9.0", CHOOSE_A_VERSION),
    ],
)
def test_learner_that_skips_a_minor_version_is_refused(voters, new, oldest, hint):
    verdict = PROMOTE.evaluate(running(*voters, new=new), context(NEW_ID))
    assert isinstance(verdict, Refuse)
    assert verdict.code == Failure.UNFIT_MEMBER
    assert f"runs etcd {new}" in verdict.message
    assert oldest in verdict.message
    assert verdict.hint == hint


def test_no_version_is_advised_while_a_member_is_unresponsive():
    """That member may run 3.7."""
    status = running("3.5.35", "3.5.35", "3.7.3", new="3.7.3")
    del status.statuses["3"]
    status.unresponsive["3"] = "DeadlineExceeded"
    assert PROMOTE.evaluate(status, context(NEW_ID)).hint == CHOOSE_A_VERSION


@pytest.mark.parametrize(
    ("voters", "new"),
    [
        (("3.5.35", "3.5.35"), "3.5.35"),
        (("3.5.35", "3.5.35"), "3.6.16"),
        (("3.5.35", "3.7.3", "3.7.3"), "3.6.16"),
        (("3.6.16", "3.7.3", "3.7.3"), "3.7.3"),
        (("3.9.0", "3.9.0", "3.9.0"), "3.10.0"),
    ],
)
def test_learner_at_most_one_minor_version_ahead_is_promoted(voters, new):
    assert isinstance(PROMOTE.evaluate(running(*voters, new=new), context(NEW_ID)), Ready)


@pytest.mark.parametrize(
    ("versions", "problem", "hint"),
    [
        (("3.7.3", "3.5.35", "3.7.3"), "starting a member on 3.5 can crash those on 3.7", ONLY_ON_3_6),
        (("3.5.35", "3.6.16", "3.7.3"), "starting a member on 3.5 can crash those on 3.7", ONLY_ON_3_6),
        (("3.6.16", "3.8.0"), "starting a member on 3.6 can crash those on 3.8", ONLY_ON_3_6.replace("3.6", "3.7")),
        (("3.5.35", "3.6.16"), "different minor versions", "finish the upgrade before changing the membership"),
    ],
)
def test_warning_tells_a_gap_from_an_upgrade(versions, problem, hint):
    risk = warning(running(*versions), Code.VERSION_RISK)
    assert risk.message.endswith(problem)
    assert risk.hint == hint


def test_known_bugs_do_not_lead_to_a_restart_on_3_5_beside_3_7():
    status = running("3.5.21", "3.7.3", "3.7.3")
    risk = warning(status, Code.VERSION_RISK)
    assert "removed members may reappear" in risk.message
    assert "upgrade to 3.5" not in risk.message
    assert risk.hint == ONLY_ON_3_6
    assert warning(status, Code.UPGRADE_RISK).hint == f"first follow {Section.VERSION_GAP}"


def test_learner_with_zombies_is_not_sent_back_to_3_5_beside_3_7():
    def hint(*voters):
        status = replace(running(*voters, new="3.6.16"), removed_ids_in_learner_list=("abc",))
        return PROMOTE.evaluate(status, context(NEW_ID)).hint

    assert hint("3.5.21", "3.5.21") == "join it again with the same etcd version as the other members"
    assert hint("3.5.21", "3.7.3") == f"first follow {Section.VERSION_GAP}"


def test_downgrade_for_a_zombie_begins_with_the_members_on_3_7():
    hint = REMOVE.evaluate(cluster(3, replace(voter(4), is_zombie=True)), context("4")).hint
    assert hint.index("on 3.7 back to 3.6") < hint.index("3.5")


def test_learner_that_is_too_old_is_told_which_version_to_run():
    verdict = PROMOTE.evaluate(running("3.6.16", "3.7.3", new="3.5.35"), context(NEW_ID))
    assert isinstance(verdict, Wait)
    assert verdict.message.endswith("(restart it with etcd 3.6)")
