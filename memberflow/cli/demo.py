"""memberflow demo"""

from __future__ import annotations

from typing import TYPE_CHECKING, Annotated

import typer

from memberflow.cli.app import SET_UP, app, examples, run
from memberflow.cli.options import Json, Output
from memberflow.cli.terminal import print_stderr, print_structured

if TYPE_CHECKING:
    from pathlib import Path

    from temporalio.client import Client

    from memberflow.client.change_status import ChangeStatus
    from memberflow.local.demo import Demo
    from memberflow.messages.outcomes import Outcome


@app.command(rich_help_panel=SET_UP, epilog=examples("memberflow demo", "memberflow demo --keep"))
def demo(
    keep: Annotated[bool, typer.Option("--keep", help="Leave everything running until Ctrl-C.")] = False,
    output: Output = None,
    json: Json = False,
) -> None:
    """Show a join on this machine, with real etcd members: the answer to its promote is lost."""
    run(_demo(keep), json=json, output=output)


async def _demo(keep: bool) -> int:  # noqa: FBT001  (an option)
    """Returns DONE when the demo went as it should."""
    import asyncio
    import tempfile
    import time
    from contextlib import ExitStack
    from pathlib import Path

    from memberflow.client.errors import DONE, FAILED, CommandError
    from memberflow.local.binary import find_etcd
    from memberflow.local.demo import start_demo
    from memberflow.local.processes import ignore_interrupts
    from memberflow.membership.errors import MemberflowError
    from memberflow.settings import cache_dir

    with ExitStack() as ending:
        ending.callback(print_stderr, "Everything that was started has been stopped.")
        folder = Path(ending.enter_context(tempfile.TemporaryDirectory(prefix="memberflow-demo-")))
        try:
            binary = await asyncio.to_thread(find_etcd, cache_dir(), print_stderr)
            started = time.monotonic()
            scene = await start_demo(binary, folder, ending, print_stderr)
            end = await _join(scene)
            good = await _tell(scene, end)
            print_stderr(f"This took {time.monotonic() - started:.0f} s.")
            if keep:
                _how_to_look(scene, folder, end)
                await asyncio.Event().wait()
        except MemberflowError as error:
            raise CommandError(FAILED, str(error), error.hint) from error
        finally:
            ignore_interrupts()
        print_stderr("To look at it in Temporal's UI: `memberflow demo --keep`")
    return DONE if good else FAILED


async def _join(scene: Demo) -> Outcome:
    """Requests the join, and starts the new member with the handover, as a provisioning system would."""
    import asyncio

    from memberflow.cli.run_change import describe_outcome, follow_on_terminal
    from memberflow.cli.session import with_worker
    from memberflow.client.change_status import read_member_env
    from memberflow.client.connect import caller
    from memberflow.client.start import start
    from memberflow.local.demo import CLUSTER, NEW
    from memberflow.local.etcd_cluster import LocalFailure
    from memberflow.messages.requests import JoinRequest

    new = scene.members[-1]
    scene.background.use()
    client, settings = await with_worker()
    print_stderr(f"3. `memberflow join {CLUSTER} {NEW} --peer-url {new.peer_url}`")
    request = JoinRequest(cluster=CLUSTER, name=NEW, peer_urls=(new.peer_url,), requested_by=caller())
    handle, _ = await start(client, settings, request)
    serving: list[asyncio.Task[None]] = []

    async def start_member(client: Client, seen: ChangeStatus) -> None:
        member_env = None if serving or seen.end else await read_member_env(client, seen)
        if member_env:
            print_stderr(f"4. {NEW} is added as a learner. Its process starts with the ETCD_* values of this join.")
            new.start(member_env.env())
            serving.append(asyncio.create_task(asyncio.to_thread(new.wait_until_serving)))
        if serving and serving[0].done():
            serving[0].result()  # raises when the new member's process did not come up

    seen = await follow_on_terminal(client, handle, look=start_member)
    end = seen.end if seen else None
    if end is None or end.outcome != "promoted":
        raise LocalFailure(describe_outcome(end) if end else "Temporal does not answer any more")
    return end


async def _tell(scene: Demo, end: Outcome) -> bool:
    """Prints the result as the relays, etcd's own metrics and Temporal saw it. Returns True when all agree."""
    import asyncio

    from memberflow.local.demo import NEW
    from memberflow.local.etcd_cluster import promotes

    calls = scene.relays.calls()
    lost = calls.count("lost")
    successes, failures = await asyncio.to_thread(promotes, [m.client_url for m in scene.members])
    print_stderr(f"5. {NEW} is a voter: {', '.join(end.voters)} ({end.seconds['total']:.1f} s).")
    print_stderr(f"   The relays saw {len(calls)} promote call, and lost {lost} answer.")
    print_stderr(f"   etcd counts {successes} successful promote and {failures} failed ones.")
    for warning in end.warnings:
        print_stderr(f"   memberflow noticed: {warning}.")
    good = len(end.voters) == 4 and len(calls) == lost == successes == 1 and not failures
    seen = {"promote_calls": len(calls), "responses_lost": lost, "promote_failures": failures}
    print_structured({**end.model_dump(mode="json", exclude_none=True), **seen, "ok": good})
    return good


def _how_to_look(scene: Demo, folder: Path, end: Outcome) -> None:
    from shlex import quote

    from memberflow.cli.session import describe_ui_address
    from memberflow.local.demo import CLUSTER, NEW

    page = f"/namespaces/default/workflows/{end.workflow_id}/{end.run_id}/history"
    print_stderr("Everything is left running.")
    print_stderr(describe_ui_address(scene.background, page))
    print_stderr("In another terminal:")
    print_stderr(f"  export TEMPORAL_ADDRESS={quote(scene.background.info['address'])}")
    print_stderr(f"  memberflow status {CLUSTER}")
    print_stderr(f"  memberflow watch {CLUSTER} {NEW}")
    print_stderr(f"Logs are in {folder}. Ctrl-C stops everything.")
