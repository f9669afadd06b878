"""Enables etcd authentication on a cluster, and provides the worker's credentials."""

from __future__ import annotations

from pathlib import Path

from memberflow.etcd.stubs import rpc_pb2, rpc_pb2_grpc
from support.harness.core import Cluster

PASSWORD = "correct-horse-battery-staple"


def enable_auth(cluster: Cluster, guest: str = "") -> None:
    """Enable auth, so that only `root` may change the cluster. If named, a `guest` user may only read its status."""
    cluster.single_use = True
    client = cluster.client(cluster.leader())
    auth = rpc_pb2_grpc.AuthStub(client.channel)
    auth.UserAdd(rpc_pb2.AuthUserAddRequest(name="root", password=PASSWORD))
    auth.RoleAdd(rpc_pb2.AuthRoleAddRequest(name="root"))
    auth.UserGrantRole(rpc_pb2.AuthUserGrantRoleRequest(user="root", role="root"))
    if guest:
        auth.UserAdd(rpc_pb2.AuthUserAddRequest(name=guest, password=PASSWORD))
    auth.AuthEnable(rpc_pb2.AuthEnableRequest())
    client.close()


def credentials(folder: Path, user: str, password: str) -> dict[str, str]:
    """Write a password file, and return the keys for this user in the clusters file."""
    secret = folder / f"{user}.password"
    secret.write_text(password)
    return {"username": user, "password_file": str(secret)}
