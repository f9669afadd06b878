#!/bin/sh
# Removes the member of a machine that its autoscaling group retires. See docs/autoscaling.md.
#
#   termination-hook.sh CLUSTER NAME
#
# Run it outside that machine, with TEMPORAL_ADDRESS set, and run it twice:
#   1. Before the machine is terminated. Let the termination proceed once the hook has exited with code 0.
#   2. After the machine is gone, because a machine that was still booting may have joined since the first run.
set -u
cluster=${1:?usage: $0 CLUSTER NAME} name=${2:?usage: $0 CLUSTER NAME}

# A refusal is what holds the termination back until the successor votes, so it must never be overridden.
member=$name
while :; do
    outcome=$(memberflow remove "$cluster" "$member" --ignore-missing --json)
    code=$?
    echo "$outcome" >&2
    case $code:$outcome in
    0:*'"DoneByOthers"'*)
        # The machine may have replaced its own member while this removal was queued.
        member=$name
        continue ;;
    0:*)
        [ "$member" != "$name" ] || exit 0
        member=$name
        continue ;;
    2:*) exit 2 ;; # invalid input, such as an unknown cluster
    *'"BeingJoined"'*)
        # The machine's own request must not outlive it: a queued replacement would remove a voter for nobody.
        memberflow cancel "$cluster" "$name" && continue ;;
    *'"NameReused"'*)
        # The machine has joined again since its member was removed. A name is never another machine's, so use the ID.
        member=$(COLUMNS=500 memberflow status "$cluster" | awk -v name="$name" '$1 == name { print $2; exit }')
        [ -z "$member" ] || continue
        member=$name ;;
    esac
    sleep 10
done
