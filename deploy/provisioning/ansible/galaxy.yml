namespace: memberflow
name: etcd
version: 0.1.0
readme: README.md
authors: [memberflow]
description: Add, replace and remove etcd cluster members with memberflow
license: [Apache-2.0]
tags: [infrastructure, etcd]
