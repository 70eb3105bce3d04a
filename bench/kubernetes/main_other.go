//go:build !linux

// Kubernetes runs the manifests of examples/kubernetes under the servers of Kubernetes. See
// README.md.
package main

import (
	"fmt"
	"os"
)

func main() {
	fmt.Fprintln(os.Stderr, "kubernetes: pods are processes in networks of their own here, and that takes Linux")
	os.Exit(1)
}
