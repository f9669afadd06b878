"""A cluster with etcd's authentication, and the worker's credentials for it."""

from __future__ import annotations

from pathlib import Path

from memberflow.etcd.stubs import rpc_pb2, rpc_pb2_grpc
from support.harness.lab import Cluster

PASSWORD = "correct-horse-battery-staple"


def lock(cluster: Cluster, guest: str = "") -> None:
    """From now on only `root` may change the cluster; a `guest` may only look at it."""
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
    """What the clusters file says of a user."""
    secret = folder / f"{user}.password"
    secret.write_text(password)
    return {"username": user, "password_file": str(secret)}
