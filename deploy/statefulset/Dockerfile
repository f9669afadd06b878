# Image for the pods of etcd.yaml: memberflow, plus the binaries from etcd's official image. Build deploy/Dockerfile
# first, and then run this in the repository root:
#   docker build -t memberflow-etcd:0.1.0 deploy/statefulset
# Set ETCD to use a mirror, or another release of etcd. Use 3.5.19 or later: before that, a learner passes the readiness
# probe, so clients would be sent to it.
ARG ETCD=gcr.io/etcd-development/etcd:v3.7.1@sha256:a9983dd6d9283138ab926daa307c6c25623636703ecf5645d5df4d666ce9eba2
ARG MEMBERFLOW=memberflow:0.1.0

FROM ${ETCD} AS etcd

FROM ${MEMBERFLOW}
# etcd, etcdctl and etcdutl.
COPY --from=etcd /usr/local/bin/etcd* /usr/local/bin/
