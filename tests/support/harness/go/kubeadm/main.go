// Command kubeadm is Kubernetes' own: the other hand in the recipes of docs/kubeadm.md.
package main

import (
	"k8s.io/kubernetes/cmd/kubeadm/app"
	"k8s.io/kubernetes/cmd/kubeadm/app/util/errors"
)

func main() { errors.HandleError(app.Run()) }
