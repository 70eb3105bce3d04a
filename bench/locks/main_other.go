//go:build !linux

// Locks puts the locks of chubby, etcd, ZooKeeper, Redis and PostgreSQL under the same faults.
// See ../README.md.
package main

import "log"

func main() { log.Fatal("locks needs the network namespaces of Linux") }
